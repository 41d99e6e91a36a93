//go:build live

package novacron_test

// This file stands in for NovaCron. As there, one lock surrounds every call of the adapter, each
// target gets a message of its own, messages need have no state, and each event has a goroutine.

import (
	"bytes"
	"context"
	"errors"
	"os"
	"regexp"
	"sync"
	"testing"
	"time"

	"example.com/dwcp/novacron"
)

type messageType int

const (
	StateMessageTypeRequest messageType = iota
	StateMessageTypeUpdate
	StateMessageTypeSynchronization
	StateMessageTypeAcknowledgment
	StateMessageTypeError
)

type StateSyncMessage struct {
	Type                               messageType
	SourceCluster, TargetCluster, VMID string
	StateData                          any
	Timestamp                          time.Time
}

type logType string

type logEntry struct {
	Term, Index uint64
	Type        logType
	Data        []byte
}

type vmInfo struct {
	State     string `json:"state"`
	BytesSent int64  `json:"bytes_sent"`
}

type vmEvent struct {
	id   string
	info vmInfo
	time time.Time
}

type components struct {
	lock    sync.Mutex
	adapter *novacron.Adapter[logEntry, logType]
}

func (c *components) send(ctx context.Context, message *StateSyncMessage) error {
	c.lock.Lock()
	defer c.lock.Unlock()
	return c.adapter.SendState(ctx, []string{message.TargetCluster}, updateOf(message))
}

// emit handles events at once, and so in any order.
func (c *components) emit(ctx context.Context, target string, events ...vmEvent) (failures error) {
	results := make(chan error)
	for _, event := range events {
		go func() {
			results <- c.send(ctx, &StateSyncMessage{StateMessageTypeUpdate, "east", target, event.id, event.info, event.time})
		}()
	}
	for range events {
		failures = errors.Join(failures, <-results)
	}
	return failures
}

var VMPrefix = "vms/east/host-1/"

func updateOf(message *StateSyncMessage) novacron.Update {
	switch {
	case message.Type == StateMessageTypeAcknowledgment, message.Type == StateMessageTypeError:
		return novacron.Update{} // not stored
	case message.StateData == nil && message.Type == StateMessageTypeRequest:
		return novacron.Update{}
	case message.StateData == nil:
		return novacron.Update{Entity: novacron.EntityUnder(VMPrefix, message.VMID)}
	}
	return novacron.Update{
		Entity: novacron.EntityUnder("vms/", message.VMID),
		Source: message.SourceCluster,
		State:  message.StateData,
		Time:   message.Timestamp,
	}
}

func TestTheStandInUsesTheGuidesCode(t *testing.T) {
	guide, standIn := must(os.ReadFile(guidePath)), must(os.ReadFile("standin_test.go"))
	code := regexp.MustCompile(`(?s)\nfunc updateOf.*?\n}\n`).Find(guide)
	equal(t, code != nil && bytes.Contains(standIn, code), true)
}
