package dwcp

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"iter"
	"net/url"
	"strings"
	"sync"
	"sync/atomic"
	"time"
)

const (
	keyTimeout   = 6 * time.Second // a node looks for a leader for 5 s
	maxKeyWrites = 90              // at once, in a key-space
)

// Keys are a region's linearizable keys and locks. Keep one for all goroutines: it holds the
// sessions under which a retried write is applied once.
type Keys struct {
	client Client
	mutex  sync.Mutex
	idle   map[string][]*session // by key-space
	turns  sync.Map              // by key-space, a channel with an element for each running write

	isReadRefused atomic.Bool // nodes count refusals, so a message is not worth a second one
}

// A session remembers only its last command, so concurrent writes each take their own.
type session struct{ id, sequence int64 }

// KeyValue is a key's content. Version is 0 if the key is absent, or if its key-space is global.
type KeyValue struct {
	Value   json.RawMessage
	Version int64
}

// NewKeys returns the keys of a client's region.
func NewKeys(client *Client) *Keys { return &Keys{client: *client, idle: map[string][]*session{}} }

// String returns the URL, so that printing Keys does not show the tokens.
func (k *Keys) String() string { return k.client.String() }

// Get reads a key, such as jobs/next. The part before the first slash is its key-space.
func (k *Keys) Get(ctx context.Context, key string) (KeyValue, error) {
	return k.send(ctx, key, keyRequest(key, nil, keyTimeout))
}

// KeyEntry is a key with its content.
type KeyEntry struct {
	Key string
	KeyValue
}

// Scan yields the keys that begin with a prefix, in the order of their names, and ends after an
// error. A page is fetched when the loop needs it, so a long result is not a snapshot. Global
// key-spaces are entities: use [Client.Query] for them.
func (k *Keys) Scan(ctx context.Context, prefix string) iter.Seq2[KeyEntry, error] {
	type page struct {
		Keys []KeyEntry
		Next string
	}
	return func(yield func(KeyEntry, error) bool) {
		for query := (url.Values{"prefix": {prefix}}); ; {
			found, err := ask[page](ctx, &k.client, request{path: "/kv?" + query.Encode(), isIdempotent: true, timeout: keyTimeout})
			if err != nil {
				yield(KeyEntry{}, err)
				return
			}
			for _, entry := range found.Keys {
				if !yield(entry, nil) {
					return
				}
			}
			if found.Next == "" {
				return
			}
			query.Set("after", found.Next)
		}
	}
}

// Put writes a value as JSON; nil deletes the key. With a ttl other than 0, the key expires.
func (k *Keys) Put(ctx context.Context, key string, value any, ttl time.Duration) (KeyValue, error) {
	return k.write(ctx, key, object{"value": value, "ttl_ms": milliseconds(ttl)})
}

// CompareAndSwap is Put if the key has this version; 0 means absent. Otherwise the error's
// [Reason] is Conflict, and the result has the key's version.
func (k *Keys) CompareAndSwap(ctx context.Context, key string, version int64, value any, ttl time.Duration) (KeyValue, error) {
	return k.write(ctx, key, object{"value": value, "expected": version, "ttl_ms": milliseconds(ttl)})
}

// Add adds to a whole number, and returns the sum. An absent key counts as 0.
func (k *Keys) Add(ctx context.Context, key string, amount int64) (sum int64, err error) {
	result, err := k.write(ctx, key, object{"add": amount})
	if err == nil {
		err = json.Unmarshal(result.Value, &sum)
	}
	return sum, err
}

// Renew lets a key expire ttl from now. It fails with Conflict unless the key has this version.
func (k *Keys) Renew(ctx context.Context, key string, version int64, ttl time.Duration) error {
	_, err := k.renew(ctx, key, version, ttl)
	return err
}

// renew also returns the time before the attempt that succeeded.
func (k *Keys) renew(ctx context.Context, key string, version int64, ttl time.Duration) (leaseStart time.Time, err error) {
	// A repeat does no harm, so it needs no session. A silent node must leave time for another.
	command := object{"renew": version, "ttl_ms": milliseconds(ttl)}
	r := keyRequest(key, command, min(keyTimeout, ttl/4))
	r.isUrgent = true
	r.onAttempt = func() { leaseStart = time.Now() }
	_, err = k.send(ctx, key, r)
	return leaseStart, err
}

// milliseconds does not round to 0, which means no expiry.
func milliseconds(ttl time.Duration) int64 {
	if ttl < 0 {
		return min(ttl.Milliseconds(), -1)
	}
	return max(ttl.Milliseconds(), min(int64(ttl), 1))
}

func (k *Keys) write(ctx context.Context, key string, command object) (KeyValue, error) {
	endTurn, err := k.takeTurn(ctx, key)
	if err != nil {
		return KeyValue{}, err
	}
	defer endTurn()
	return k.inSession(ctx, key, command, func() (KeyValue, error) {
		return k.send(ctx, key, keyRequest(key, command, keyTimeout))
	})
}

// takeTurn queues without a session: a crowd's own would cost a write each, and evict others'.
func (k *Keys) takeTurn(ctx context.Context, key string) (endTurn func(), err error) {
	space, _, _ := strings.Cut(key, "/")
	stored, _ := k.turns.LoadOrStore(space, make(chan struct{}, maxKeyWrites))
	turns := stored.(chan struct{})
	ctx, cancel := context.WithTimeout(ctx, max(k.client.RetryFor, defaultRetry))
	defer cancel()
	select {
	case turns <- struct{}{}:
		return func() { <-turns }, nil
	case <-ctx.Done():
		return nil, fmt.Errorf("dwcp: %.200q was not sent, behind earlier writes of its key-space: %w", key, ctx.Err())
	}
}

// inSession adds a session to a command, and calls send; once more if that session has expired.
func (k *Keys) inSession(ctx context.Context, key string, command object, send func() (KeyValue, error)) (KeyValue, error) {
	space, _, _ := strings.Cut(key, "/")
	if space == "" {
		return KeyValue{}, fmt.Errorf("dwcp: key = %.200q: give a key-space and a name, such as jobs/next", key)
	}
	for {
		s, err := k.takeSession(ctx, space)
		if err != nil {
			return KeyValue{}, err
		}
		s.sequence++
		command["session"], command["sequence"] = s.id, s.sequence
		result, err := send()
		if Reason(err) != "SessionExpired" {
			k.mutex.Lock()
			k.idle[space] = append(k.idle[space], s)
			k.mutex.Unlock()
			return result, err
		}
		if errors.Is(err, ErrOutcomeUnknown) || s.sequence == 1 {
			return result, err
		}
	}
}

func (k *Keys) takeSession(ctx context.Context, space string) (*session, error) {
	k.mutex.Lock()
	if idle := k.idle[space]; len(idle) > 0 {
		defer k.mutex.Unlock()
		k.idle[space] = idle[:len(idle)-1]
		return idle[len(idle)-1], nil
	}
	k.mutex.Unlock()
	opened, err := ask[struct{ Session int64 }](ctx, &k.client, request{
		path: "/sessions/" + url.PathEscape(space), body: object{}, isIdempotent: true, timeout: keyTimeout,
	})
	return &session{id: opened.Session}, err
}

func keyRequest(key string, command any, timeout time.Duration) request {
	return request{path: "/kv/" + url.PathEscape(key), body: command, isIdempotent: true, timeout: timeout}
}

func (k *Keys) send(ctx context.Context, key string, r request) (KeyValue, error) {
	if err := checkID(key); err != nil {
		return KeyValue{}, err
	}
	result, err := ask[KeyValue](ctx, &k.client, r)
	var refusal *Error
	if errors.As(err, &refusal) {
		_ = json.Unmarshal(refusal.body, &result) // only a 409 has a version
	}
	return result, err
}
