//go:build live

package novacron_test

// This file stands in for NovaCron. As there, one lock surrounds every call of the adapter, each
// target gets a message of its own, messages need have no state, and each event has a goroutine.

import (
	"context"
	"errors"
	"log"
	"maps"
	"os"
	"regexp"
	"strings"
	"sync"
	"testing"
	"time"

	"example.com/dwcp"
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

// VMPrefix belongs to the VM manager of this process.
var VMPrefix = "vms/" + os.Getenv("CLUSTER_ID") + "/"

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
		Entity: "vms/" + message.VMID,
		Source: message.SourceCluster,
		State:  message.StateData,
		Time:   message.Timestamp,
	}
}

type (
	VMInfo  = vmInfo
	VMEvent struct{}

	VM struct{ node, state string }
)

func (v *VM) GetInfo() VMInfo { return VMInfo{State: v.state} }
func (v *VM) NodeID() string  { return v.node }

type VMManager struct {
	mutex    sync.Mutex
	vms      map[string]*VM
	listener interface{ OnVMEvent(VMEvent) }
}

func (m *VMManager) AddEventListener(listener interface{ OnVMEvent(VMEvent) }) { m.listener = listener }

func (m *VMManager) ListVMs() map[string]*VM {
	m.mutex.Lock()
	defer m.mutex.Unlock()
	return maps.Clone(m.vms)
}

func (m *VMManager) put(id, node, state string) {
	m.mutex.Lock()
	defer m.mutex.Unlock()
	m.vms[id] = &VM{node, state}
	go m.listener.OnVMEvent(VMEvent{})
}

// delete emits its last event while the VM is still listed, as NovaCron does.
func (m *VMManager) delete(id string) {
	m.put(id, "", "deleting")
	time.Sleep(20 * time.Millisecond)
	m.mutex.Lock()
	defer m.mutex.Unlock()
	delete(m.vms, id)
}

type vmState struct {
	VMInfo
	Node string `json:"node"`
}

type vmListener struct{ publisher *novacron.Publisher }

func (l *vmListener) OnVMEvent(VMEvent) { l.publisher.Wake() }

func publishVMs(ctx context.Context, manager *VMManager) {
	publisher, err := novacron.NewPublisher(novacron.PublisherConfig{
		Client: &dwcp.Client{URL: os.Getenv("DWCP_URL")},
		Source: os.Getenv("CLUSTER_ID"),
		Prefix: VMPrefix,
		Read: func() map[string]any {
			states := map[string]any{}
			for id, machine := range manager.ListVMs() {
				states[id] = vmState{machine.GetInfo(), machine.NodeID()}
			}
			return states
		},
	})
	if err != nil {
		log.Fatal(err)
	}
	manager.AddEventListener(&vmListener{publisher})
	go publisher.Run(ctx)
}

func TestTheStandInUsesTheGuidesCode(t *testing.T) {
	guide, standIn := must(os.ReadFile("../../../docs/novacron.md")), must(os.ReadFile("standin_test.go"))
	withoutPackages := strings.NewReplacer("vm.", "", "federation.", "")
	for _, first := range []string{"var VMPrefix", "type vmState"} {
		code := regexp.MustCompile(`(?s)\n` + first + `.*?\nfunc \w.*?\n}\n`).Find(guide)
		equal(t, code != nil && strings.Contains(string(standIn), withoutPackages.Replace(string(code))), true)
	}
}
