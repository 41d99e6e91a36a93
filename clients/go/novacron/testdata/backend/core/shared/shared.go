// Package shared has the names that the guide uses of NovaCron's.
package shared

type LogType string

type ConsensusLog struct {
	Term, Index uint64
	Type        LogType
	Data        []byte
}
