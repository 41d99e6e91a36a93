package novacron

import (
	"bytes"
	"context"
	"maps"
	"slices"

	"example.com/dwcp"
)

// Received is the newest state of an entity.
type Received struct {
	Entity string
	State        // as from [StateOf]
	IsGone bool  // it was deleted or has expired, and State is empty
	Err    error // its document is not the adapter's, and State is empty
}

// ReceiveStates calls handle for each entity whose id begins with prefix, and again whenever one
// changes, in any cluster. It may skip a state that a later one has replaced already.
//
// It resumes a broken watch as [dwcp.Client.Follow] does, and returns only with an error: that of
// ctx, of handle, or of Follow. For a list of VMs, use [ReceiveVMs].
func (a *Adapter[L, T]) ReceiveStates(ctx context.Context, prefix string, handle func(Received) error) error {
	following, stop := context.WithCancel(ctx)
	defer stop()
	changes := newTableChanges()
	var handleErr error
	query := dwcp.LiveQuery{Filter: dwcp.Filter{Prefix: prefix}, OnWrite: changes.note}
	query.OnChange = func(table map[string]dwcp.Entity) {
		for _, entity := range changes.take(table) {
			if following.Err() != nil {
				return
			}
			if isHeartbeat(entity.ID) {
				continue
			}
			received := receivedOf(entity)
			countFailure(&a.otherFailures, &received.Err)
			if handleErr = handle(received); handleErr != nil {
				stop()
			}
		}
	}
	err := a.config.Client.FollowQuery(following, &query)
	if handleErr != nil {
		return handleErr
	}
	return a.endOfReceiving(ctx, err)
}

func receivedOf(entity dwcp.Entity) Received {
	if entity.Deleted() {
		return Received{Entity: entity.ID, IsGone: true}
	}
	state, err := StateOf(entity)
	return Received{Entity: entity.ID, State: state, Err: err}
}

// tableChanges finds what a receiver has not had yet of a live query's table.
type tableChanges struct {
	documents map[string][]byte // that the receiver has had
	written   map[string]bool
}

func newTableChanges() *tableChanges {
	return &tableChanges{documents: map[string][]byte{}, written: map[string]bool{}}
}

func (c *tableChanges) note(id string) { c.written[id] = true }

func (c *tableChanges) take(table map[string]dwcp.Entity) (changes []dwcp.Entity) {
	compare := func(id string) {
		entity, exists := table[id]
		known, isKnown := c.documents[id]
		switch {
		case exists && !bytes.Equal(known, entity.Document):
			c.documents[id] = entity.Document
			changes = append(changes, entity)
		case !exists && isKnown:
			delete(c.documents, id)
			changes = append(changes, dwcp.Entity{ID: id, Document: []byte("null")})
		}
	}
	for _, id := range slices.Sorted(maps.Keys(c.written)) {
		compare(id)
	}
	c.written = map[string]bool{}
	if len(c.documents) > len(table) { // a watch that had to begin anew names no removals
		for _, id := range slices.Sorted(maps.Keys(c.documents)) {
			compare(id)
		}
	}
	return changes
}
