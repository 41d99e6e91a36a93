package novacron

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"reflect"
	"time"

	"example.com/dwcp"
)

// State is some state, with the cluster that has sent it. It is the document that
// [Adapter.SyncClusterState] writes. [StateOf] also reads those of [Adapter.SendState].
type State struct {
	Source string `json:"source"`
	Data   []byte `json:"data"`
}

// document is a stored [State]. Its Data is bytes in base64, or else JSON that is no string.
// So a program that decodes it into a State gets the right bytes or an error.
type document struct {
	Source string          `json:"source"`
	Data   json.RawMessage `json:"data"`
}

// Update is a message about an entity. The zero value is a message that is not to be stored.
type Update struct {
	Entity string // such as vms/vm-17; a later update replaces its state
	Source string // the cluster that sends it

	// State is stored as JSON, so that links compress it and queries find its fields below /data.
	// A []byte stays as it is. If State is nil, nothing is stored and the entity stays as it is.
	State any

	// Time is that of the event, within the limits of a [dwcp.TimedChange]. The later event wins,
	// in whatever order they are sent. The zero value means the time of the write.
	Time time.Time
}

// SendState stores an update, and returns once the targets have applied it or a later one. Like any
// entity, it also goes to the other regions.
//
// Without State, it waits until the targets have what this region holds of the entity, and fails
// with NotFound if that is nothing. Without Entity too, it only checks that the targets are reached.
func (a *Adapter[L, T]) SendState(ctx context.Context, targets []string, update Update) (err error) {
	defer countFailure(&a.failedSyncs, &err)
	if err := checkTargets(targets); err != nil {
		return err
	}
	data, err := dataOf(update.State)
	if err != nil {
		return fmt.Errorf("novacron: State of %q: %w", update.Entity, err)
	}
	ctx, cancel := a.bound(ctx)
	defer cancel()
	switch {
	case !isNull(data):
		if err := a.storeEvent(ctx, update.Entity, document{update.Source, data}, update.Time); err != nil {
			return err
		}
	case update.Entity == "":
		return a.checkReached(ctx, targets)
	}
	return a.confirm(ctx, update.Entity, targets)
}

// SyncClusterState writes a [State], and returns once the targets have applied that write. Like
// any entity, it also goes to the other regions.
//
// It stores whatever it is given, as opaque bytes. For NovaCron's messages, use [Adapter.SendState].
func (a *Adapter[L, T]) SyncClusterState(ctx context.Context, source string, targets []string, state []byte) (err error) {
	defer countFailure(&a.failedSyncs, &err)
	if a.config.EntityOf == nil {
		return errors.New("novacron: set Config.EntityOf, or call SendState")
	}
	if err := checkTargets(targets); err != nil {
		return err
	}
	ctx, cancel := a.bound(ctx)
	defer cancel()
	id := a.config.EntityOf(source, state)
	data, _ := json.Marshal(state) // bytes always marshal
	if err := a.store(ctx, id, document{source, data}, time.Time{}); err != nil {
		return err
	}
	return a.confirm(ctx, id, targets)
}

func (a *Adapter[L, T]) storeEvent(ctx context.Context, id string, sent document, eventTime time.Time) error {
	store := func() error { return a.store(ctx, id, sent, eventTime) }
	if eventTime.IsZero() { // a repeat is then a later write
		return store()
	}
	return a.recent.storeOnce(id, digestOfEvent(sent, eventTime), store)
}

func (a *Adapter[L, T]) store(ctx context.Context, id string, sent document, eventTime time.Time) (err error) {
	client, change := a.config.Client, dwcp.Change{Entity: id, Document: sent}
	var result dwcp.WriteResult
	if eventTime.IsZero() {
		result, err = client.Submit(ctx, change, dwcp.WriteOptions{})
	} else {
		result, err = client.SubmitTimed(ctx, change.At(eventTime), dwcp.WriteOptions{})
	}
	if err != nil || !result.Unreviewed {
		return err
	}
	// If it became a dead letter, Sync would confirm an earlier write.
	entity, err := client.Get(ctx, id, dwcp.ReadOptions{Token: result.Token})
	var stored document
	if err != nil || json.Unmarshal(entity.Document, &stored) != nil || !isSameJSON(stored.Data, sent.Data) {
		return fmt.Errorf("novacron: %q does not show this state: %w", id, errors.Join(dwcp.ErrOutcomeUnknown, err))
	}
	return nil
}

func (a *Adapter[L, T]) confirm(ctx context.Context, id string, targets []string) error {
	return a.unlessAway(ctx, targets, func(ctx context.Context) error {
		return a.config.Client.Sync(ctx, id, a.config.Wait, targets...)
	})
}

// StateOf decodes an entity that [Adapter.SendState] or [Adapter.SyncClusterState] has written.
// Data holds the bytes that were sent, or else the JSON of [Update.State].
func StateOf(entity dwcp.Entity) (State, error) {
	var stored document
	if json.Unmarshal(entity.Document, &stored) == nil && stored.Data != nil {
		if data, err := bytesOf(stored.Data); err == nil {
			return State{stored.Source, data}, nil
		}
	}
	return State{}, fmt.Errorf("novacron: the adapter did not write %q: read it with the client", entity.ID)
}

func bytesOf(data json.RawMessage) (decoded []byte, err error) {
	if isString(data) || isNull(data) {
		err = json.Unmarshal(data, &decoded)
		return decoded, err
	}
	var compact bytes.Buffer // a node's routes differ in their spaces
	err = json.Compact(&compact, data)
	return compact.Bytes(), err
}

func dataOf(state any) (json.RawMessage, error) {
	data, err := json.Marshal(state)
	value := reflect.ValueOf(state)
	_, isJSON := state.(json.Marshaler)
	isBytes := !isJSON && value.Kind() == reflect.Slice && value.Type().Elem().Kind() == reflect.Uint8
	if isString(data) && !isBytes { // it would be read as base64
		return json.Marshal(data)
	}
	return data, err
}

func isString(data json.RawMessage) bool { return bytes.HasPrefix(data, []byte(`"`)) }
func isNull(data json.RawMessage) bool   { return string(data) == "null" }

// isSameJSON allows for a node's own order of keys and spelling of numbers.
func isSameJSON(one, other json.RawMessage) bool {
	var first, second any
	return json.Unmarshal(one, &first) == nil && json.Unmarshal(other, &second) == nil && reflect.DeepEqual(first, second)
}
