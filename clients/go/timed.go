package dwcp

import (
	"context"
	"fmt"
	"maps"
	"regexp"
	"slices"
	"time"
)

// These follow schemas/event_times.py.
const (
	timedSuffix   = "+event+late" // of a change's id
	nanosPerCount = 128           // so that counts stay below those of tables and erasures
	maxEventAhead = 500 * time.Millisecond
	maxEventAge   = 7*24*time.Hour - time.Minute
)

var arrayIndex = regexp.MustCompile(`/([0-9]+|-)(/|$)`)

// TimedChange is a change with the time of the event that it reports. Of two that write the same
// document or field, the later event wins, in whatever order and region they are sent.
//
// It can have a Document, Delete, Patch, Remove and TTL, and no path with an array index.
// Time may be 500 ms ahead of Kafka's clock and seven days behind it. It counts to 128 ns, so if
// your events have a coarser time, add a sequence number in microseconds.
type TimedChange struct {
	Change Change
	Time   time.Time
}

// At returns the change with the time of its event.
func (c Change) At(eventTime time.Time) TimedChange { return TimedChange{c, eventTime} }

// SubmitTimed is [Client.Submit] for a change with its event's time. It also succeeds if a later
// event hides the change. The node refuses a time that is too far from Kafka's clock.
func (c *Client) SubmitTimed(ctx context.Context, change TimedChange, options WriteOptions) (WriteResult, error) {
	if err := change.check(); err != nil {
		return WriteResult{}, err
	}
	return c.submit(ctx, change, options)
}

// SendTimed is [Producer.Send] for changes with their events' times. It checks those against this
// host's clock, which therefore must not be over 500 ms ahead of Kafka's.
func (p *Producer) SendTimed(ctx context.Context, changes ...TimedChange) (Token, error) {
	events, now := make([]event, len(changes)), time.Now()
	for i, change := range changes {
		var err error
		if events[i], err = change.event(now); err != nil {
			return "", err
		}
	}
	return p.send(ctx, events)
}

// check refuses what would depend on the order of arrival.
func (t TimedChange) check() error {
	c := t.Change
	if t.Time.IsZero() {
		return fmt.Errorf("dwcp: %s: Time is not set: give the time of the event", c.Entity)
	}
	if len(c.Add)+len(c.Insert)+len(c.Discard)+len(c.Concurrent) > 0 {
		const remedy = "send Add, Insert, Discard and Concurrent in a change without a time"
		return fmt.Errorf("dwcp: %s: only Document, Delete, Patch and Remove are ordered by time: %s", c.Entity, remedy)
	}
	for _, path := range slices.Concat(slices.Sorted(maps.Keys(c.Patch)), c.Remove) {
		if arrayIndex.MatchString(path) {
			const remedy = "with a time, write the whole array or object"
			return fmt.Errorf("dwcp: %s: field %.200q may lead into an array: %s", c.Entity, path, remedy)
		}
	}
	return nil
}

func (t TimedChange) event(now time.Time) (event, error) {
	if err := t.check(); err != nil {
		return event{}, err
	}
	if age := now.Sub(t.Time); age < -maxEventAhead || age > maxEventAge {
		const remedy = "give a time of the last seven days, and at most 500 ms ahead"
		return event{}, fmt.Errorf("dwcp: %s: Time = %s: %s", t.Change.Entity, t.Time.Format(time.RFC3339Nano), remedy)
	}
	e, err := t.Change.event()
	e.stamp = t.Time.UnixMilli()<<16 | int64(t.Time.Nanosecond()%1e6/nanosPerCount)
	return e, err
}
