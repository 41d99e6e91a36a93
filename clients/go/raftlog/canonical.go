package raftlog

import "encoding/json"

// Canonical gives a command the same bytes on every server of a Raft that sends commands as JSON:
// where it is still a struct, and where it was decoded into a map.
//
// The bytes are JSON with sorted keys. All numbers pass through float64, because that is all that
// such a map has left of them. To keep an integer above 2^53 exact, tag it `json:",string"`.
func Canonical(command any) ([]byte, error) {
	sent, err := json.Marshal(command)
	if err != nil {
		return nil, err
	}
	var received any
	if err := json.Unmarshal(sent, &received); err != nil {
		return nil, err
	}
	return json.Marshal(received)
}
