// Package federation has the names that the guide uses of NovaCron's.
package federation

import "time"

const (
	StateMessageTypeRequest = iota
	StateMessageTypeAcknowledgment
	StateMessageTypeError
)

type StateSyncMessage struct {
	Type                int
	SourceCluster, VMID string
	StateData           any
	Timestamp           time.Time
}
