package novacron

// This file keeps a list of what all publishers report.

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"net/url"
	"slices"
	"sync"

	"example.com/dwcp"
)

// ErrStale means that a [Receiver] cannot tell whether its list has changed.
var ErrStale = errors.New("novacron: the list of VMs may be out of date")

var (
	errNotReceived = errors.New("none has been received yet")
	errNotCurrent  = errors.New("the node or its Kafka is silent")
)

// VM is what one manager has last reported of a VM. While a VM moves, two managers may report it.
type VM[T any] struct {
	Entity string // such as vms/eu-west/host-3/vm-17
	ID     string // such as vm-17
	Source string // the manager's cluster
	Data   T
	Err    error // why the state does not fit T; Data may then lack fields

	// IsUnconfirmed says that the VM may have changed or gone, and may also still run. Its manager
	// has restarted without it, has not been heard for 15 s, or has the publisher of 0.8.0.
	IsUnconfirmed bool
}

// Receiver holds the VMs of all regions. It is safe for concurrent use.
type Receiver[T any] struct {
	query dwcp.LiveQuery

	mutex   sync.Mutex
	table   *tableChanges // its documents are those of the last complete list
	failure error         // nil while a watch has caught up
}

// ReceiveVMs follows what each [Publisher] under a prefix reports, until ctx ends. It outlasts any
// outage. T is the type of the states, as in ReceiveVMs[vm.VMInfo](ctx, client, "vms/").
func ReceiveVMs[T any](ctx context.Context, client *dwcp.Client, prefix string) *Receiver[T] {
	r := &Receiver[T]{table: newTableChanges(), failure: errNotReceived}
	r.query = dwcp.LiveQuery{Filter: dwcp.Filter{Prefix: prefix}, OnWrite: r.table.note, OnChange: r.update, OnBreak: r.fail}
	go func() {
		for {
			r.fail(client.FollowQuery(ctx, &r.query))
			if sleep(ctx, firstRetryPause) != nil {
				return
			}
		}
	}()
	return r
}

func (r *Receiver[T]) update(table map[string]dwcp.Entity) {
	r.mutex.Lock()
	defer r.mutex.Unlock()
	r.table.take(table)
	r.failure = nil
}

func (r *Receiver[T]) fail(err error) {
	r.mutex.Lock()
	defer r.mutex.Unlock()
	r.failure = err
}

// List returns the VMs in the order of their entities. They are the caller's to keep and change.
//
// Without an error, the list has all that this region had 5 s ago. Otherwise the error matches
// [ErrStale], and the list is the last complete one. It is empty before the first.
func (r *Receiver[T]) List() ([]VM[T], error) {
	r.mutex.Lock()
	documents, failure := maps.Clone(r.table.documents), r.failure
	if failure == nil && !r.query.IsCurrent() {
		failure = errNotCurrent
	}
	r.mutex.Unlock()
	if failure != nil {
		return vmsIn[T](documents), fmt.Errorf("%w: %w", ErrStale, failure)
	}
	return vmsIn[T](documents), nil
}

func vmsIn[T any](documents map[string][]byte) (vms []VM[T]) {
	for _, entity := range slices.Sorted(maps.Keys(documents)) {
		stored, isVM := vmOf(entity, documents[entity])
		if !isVM {
			continue
		}
		prefix, id := splitEntity(entity)
		if unescaped, err := url.PathUnescape(id); err == nil {
			id = unescaped
		}
		_, isHeard := documents[heartbeatOf(prefix, stored.Publisher)]
		vm := VM[T]{Entity: entity, ID: id, Source: stored.Source, IsUnconfirmed: stored.IsUnconfirmed || !isHeard}
		state, err := bytesOf(stored.Data)
		if err == nil {
			err = json.Unmarshal(state, &vm.Data)
		}
		vm.Err = err
		vms = append(vms, vm)
	}
	return vms
}
