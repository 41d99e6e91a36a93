//go:build live

// These tests follow managers through moves, restarts and outages, as a receiver in west sees them.

package novacron_test

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"example.com/dwcp"
	"example.com/dwcp/novacron"
)

const lifetime = 15 * time.Second // of heartbeats

type states = map[string]any

func managerOn(t *testing.T, host string) novacron.PublisherConfig {
	return novacron.PublisherConfig{Prefix: t.Name() + "/east/" + host + "/"}
}

type receiving struct {
	*novacron.Receiver[any]
	t *testing.T
}

func receiveInWest(t *testing.T, through path) receiving {
	adapterIn(t, "east", "unused", novacron.Options{})
	client := clientIn("west")
	if through != nil {
		client.HTTP, client.RetryFor = &http.Client{Transport: through}, 300*time.Millisecond
	}
	return receiving{novacron.ReceiveVMs[any](t.Context(), client, t.Name()+"/"), t}
}

// shown marks an unconfirmed VM with "?", as in "a/vm-1:2 b/vm-2:1? stale".
func (r receiving) shown() string {
	vms, err := r.List()
	var words []string
	for _, vm := range vms {
		word := fmt.Sprint(strings.TrimPrefix(vm.Entity, r.t.Name()+"/east/"), ":", vm.Data)
		if vm.IsUnconfirmed {
			word += "?"
		}
		words = append(words, word)
	}
	if errors.Is(err, novacron.ErrStale) {
		words = append(words, "stale")
	}
	return strings.Join(words, " ")
}

func (r receiving) expect(want string) {
	r.t.Helper()
	eventually(r.t, r.shown, want)
}

func (r receiving) expectFor(duration time.Duration, want string) {
	r.t.Helper()
	r.expect(want)
	for end := time.Now().Add(duration); time.Now().Before(end); time.Sleep(20 * time.Millisecond) {
		equal(r.t, r.shown(), want)
	}
}

// markedIDs is what an operator's query finds.
func markedIDs(t *testing.T) string {
	var ids []string
	filter := dwcp.Filter{Prefix: t.Name() + "/", Where: map[string]any{"/unconfirmed": true}}
	for entity, err := range clientIn("east").Query(t.Context(), filter, dwcp.QueryOptions{}) {
		ids = append(ids, strings.TrimPrefix(must(entity, err).ID, t.Name()+"/east/"))
	}
	return strings.Join(ids, " ")
}

// outage stands before a node. It breaks open requests too.
type outage struct {
	mutex  sync.Mutex
	isOn   bool
	breaks []context.CancelFunc
}

func (o *outage) set(isOn bool) {
	o.mutex.Lock()
	defer o.mutex.Unlock()
	o.isOn = isOn
	for _, cancel := range o.breaks {
		cancel()
	}
	o.breaks = nil
}

func (o *outage) pass(request *http.Request) (*http.Response, error) {
	o.mutex.Lock()
	ctx, cancel := context.WithCancel(request.Context())
	o.breaks = append(o.breaks, cancel)
	isOn := o.isOn
	o.mutex.Unlock()
	if isOn {
		return nil, io.ErrUnexpectedEOF
	}
	return http.DefaultTransport.RoundTrip(request.WithContext(ctx))
}

func TestAVMMovesBetweenTwoManagersOfARegion(t *testing.T) {
	t.Parallel()
	vms := receiveInWest(t, nil)
	a := publish(t, managerOn(t, "a"), nil, states{"stays": 1, "moves": 1})
	vms.expect("a/moves:1 a/stays:1")
	b := publish(t, managerOn(t, "b"), nil, states{"moves": 2})
	a.set(states{"stays": 1, "moves": 3})
	vms.expect("a/moves:3 a/stays:1 b/moves:2")
	a.set(states{"stays": 1})
	vms.expect("a/stays:1 b/moves:2")
	equal(t, errors.Is(errors.Join(a.failure(), b.failure()), novacron.ErrOverwritten), false)
}

func TestTwoProcessesWithOneNameLeaveEachOthersVMs(t *testing.T) {
	t.Parallel()
	vms, config := receiveInWest(t, nil), managerOn(t, "a")
	config.Interval = time.Second
	first := publish(t, config, nil, states{"first": 1})
	second := publish(t, config, nil, states{"second": 1})
	vms.expect("a/first:1 a/second:1")
	for end := time.Now().Add(lifetime + 3*time.Second); time.Now().Before(end); time.Sleep(200 * time.Millisecond) {
		listed, _ := vms.List() // it is stale whenever the node is slow
		equal(t, len(listed), 2)
		equal(t, markedIDs(t), "")
	}
	vms.expect("a/first:1 a/second:1")
	equal(t, errors.Is(errors.Join(first.failure(), second.failure()), novacron.ErrOverwritten), false)
}

func TestVMsStayAfterARestartUntilTheyAreReportedOrRetired(t *testing.T) {
	t.Parallel()
	vms, config := receiveInWest(t, nil), managerOn(t, "a")
	before := publish(t, config, nil, states{"back": 1, "retired": 1})
	vms.expect("a/back:1 a/retired:1")
	before.stop()
	after := publish(t, config, nil, nil)
	eventually(t, func() string { return markedIDs(t) }, "a/back a/retired")
	vms.expect("a/back:1? a/retired:1?")
	after.set(states{"back": 1})
	vms.expect("a/back:1 a/retired:1?")
	equal(t, markedIDs(t), "a/retired")
	deleteInEast(t, config.Prefix+"retired")
	after.set(nil)
	vms.expect("")
}

func TestARestartDuringAnOutageErasesNothing(t *testing.T) {
	t.Parallel()
	var node outage
	vms, config := receiveInWest(t, nil), managerOn(t, "a")
	before := publish(t, config, node.pass, states{"forgotten": 1, "deleted": 1})
	vms.expect("a/deleted:1 a/forgotten:1")
	node.set(true)
	before.stop()
	after := publish(t, config, node.pass, states{"deleted": 2})
	eventually(t, func() bool { return after.failure() != nil }, true)
	after.set(states{"new": 1})
	vms.expect("a/deleted:1? a/forgotten:1?")
	node.set(false)
	vms.expect("a/forgotten:1? a/new:1")
}

func TestAManagerWhoseWritesFailConfirmsNothing(t *testing.T) {
	t.Parallel()
	vms := receiveInWest(t, nil)
	manager := publish(t, managerOn(t, "a"), nil, states{"vm": 1})
	vms.expect("a/vm:1")
	manager.set(states{"vm": make(chan int)})
	vms.expect("a/vm:1?")
	manager.set(states{"vm": 2})
	vms.expect("a/vm:2")
}

func TestWhatTheLastReleasePublishedIsAdopted(t *testing.T) {
	t.Parallel()
	vms := receiveInWest(t, nil)
	for _, id := range []string{"held", "later", "another", "a/held-here", "a/forgotten"} {
		putInEast(t, t.Name()+"/east/"+id, `{"source": "east", "data": {}}`)
	}
	manager := publish(t, managerOn(t, "a"), nil, states{"held": 1, "held-here": 1})
	vms.expect("a/forgotten:map[]? a/held:1 a/held-here:1 another:map[]? later:map[]?")
	manager.set(states{"later": 1})
	eventually(t, func() string { return markedIDs(t) }, "a/forgotten")
	vms.expect("a/forgotten:map[]? a/later:1 another:map[]?")
}

func TestAReceiverListsOnlyVMs(t *testing.T) {
	ctx, nova := t.Context(), components{adapter: adapterIn(t, "east", "unused", novacron.Options{})}
	for _, id := range []string{"listed", "east/listed"} {
		equal(t, nova.emit(ctx, "west", vmEvent{id, vmInfo{State: "message"}, time.Now()}), nil)
	}
	putInEast(t, "vms/east/listed-note", `{"note": 1}`)
	config := novacron.PublisherConfig{Prefix: VMPrefix}
	manager := publish(t, config, nil, states{"odd/id": vmInfo{State: "running"}, "unfit": 1})
	receiver := novacron.ReceiveVMs[vmInfo](ctx, clientIn("west"), "vms/")
	eventually(t, func() (shown string) {
		vms, err := receiver.List()
		for _, vm := range vms {
			shown += fmt.Sprintln(vm.Source, vm.ID, vm.Data.State, vm.Err != nil, vm.IsUnconfirmed)
		}
		return fmt.Sprint(shown, err)
	}, "east odd/id running false false\neast unfit  true false\n<nil>")

	t.Log("a message without state waits for the VM, and no heartbeat passes for a state")
	message := StateSyncMessage{Type: StateMessageTypeSynchronization, TargetCluster: "west", VMID: "odd/id"}
	equal(t, nova.send(ctx, &message), nil)
	next := receive(t, func(handle func(novacron.Received) error) error {
		return nova.adapter.ReceiveStates(ctx, VMPrefix, handle)
	})
	equal(t, next().Entity, VMPrefix+"odd%2Fid")
	manager.set(nil)
	expectInWest(t, VMPrefix, "")
}

func TestAReceiverKeepsItsListThroughAnOutage(t *testing.T) {
	t.Parallel()
	var node outage
	node.set(true)
	vms := receiveInWest(t, node.pass)
	manager := publish(t, managerOn(t, "a"), nil, states{"deleted": 1, "kept": 1})
	vms.expect("stale")
	node.set(false)
	vms.expect("a/deleted:1 a/kept:1")
	node.set(true)
	manager.set(states{"kept": 2, "new": 1})
	expectInWest(t, manager.prefix, "kept:2 new:1")
	vms.expectFor(2*time.Second, "a/deleted:1 a/kept:1 stale") // longer than the client retries
	_, err := vms.List()
	equal(t, errors.Is(err, io.ErrUnexpectedEOF), true)
	node.set(false)
	eventually(t, func() bool { return strings.HasSuffix(vms.shown(), "stale") }, false)
	equal(t, vms.shown(), "a/kept:2 a/new:1")
}

func TestAListThatBeginsAnewIsNotShownInPart(t *testing.T) {
	t.Parallel()
	var node outage
	var hasExpired atomic.Bool
	var cutOff atomic.Int64
	answer := func(status int, body string) (*http.Response, error) {
		header := http.Header{"Content-Type": {"application/json"}}
		return &http.Response{StatusCode: status, Header: header, Body: io.NopCloser(strings.NewReader(body))}, nil
	}
	vms := receiveInWest(t, func(request *http.Request) (*http.Response, error) {
		switch {
		case !hasExpired.Load():
			return node.pass(request)
		case request.URL.Query().Get("from") != "start":
			return answer(http.StatusGone, `{"error": {"reason": "PositionExpired", "message": "compacted"}}`)
		}
		cutOff.Add(1)
		const line = `{"entity": "%s/east/a/part", "document": {"data": 1, "publisher": "p"}, "position": "1"}`
		return answer(http.StatusOK, fmt.Sprintf(line, t.Name()))
	})
	manager := publish(t, managerOn(t, "a"), nil, states{"deleted": 1, "kept": 1})
	vms.expect("a/deleted:1 a/kept:1")
	hasExpired.Store(true)
	node.set(true)
	manager.set(states{"kept": 1})
	vms.expectFor(time.Second, "a/deleted:1 a/kept:1 stale")
	equal(t, cutOff.Load() > 0, true)
	node.set(false)
	hasExpired.Store(false)
	vms.expect("a/kept:1")
}
