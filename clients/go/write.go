package dwcp

import (
	"cmp"
	"context"
	"crypto/rand"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"regexp"
	"slices"
	"strings"
	"time"
)

var idempotencyKey = regexp.MustCompile(`^[ -~]{0,255}$`)

// These hold up a write with a key, as behind an open Kafka transaction, but not one without.
var keyObstacles = []string{"NotYet", "TooManyIdempotencyKeys"}

type written struct {
	Token      Token
	Unreviewed []int
}

func (w written) result() WriteResult { return WriteResult{w.Token, len(w.Unreviewed) > 0} }

// WriteResult describes a change that is durable.
type WriteResult struct {
	Token Token

	// Unreviewed says that the change was not checked against its entity. It may become a dead
	// letter, for example if the entity was deleted. A read with the token tells.
	Unreviewed bool
}

// Condition guards a write against the other HTTP writers of the same region. It does not hold
// against other regions, or against a [Producer]. The zero value is no condition.
type Condition struct{ header, value string }

// Absent holds if the entity does not exist, was deleted, or has expired.
func Absent() Condition { return Condition{"If-None-Match", "*"} }

// Unchanged holds if the entity is still as [Client.Get] returned it.
func Unchanged(entity Entity) Condition { return Condition{"If-Match", entity.ETag} }

// SameContent is [Unchanged], but also holds after heartbeats.
func SameContent(entity Entity) Condition {
	return Condition{"If-Match", cmp.Or(entity.ContentETag, entity.ETag)}
}

// WriteOptions are all optional.
type WriteOptions struct {
	After Token     // the change wins over all that it covers
	If    Condition // if it does not hold, the error's [Reason] is PreconditionFailed

	// IdempotencyKey replaces the automatic key. With it you may repeat the call yourself, in the
	// same region and within ten minutes.
	IdempotencyKey string
}

// Write stores a change through the node, which encrypts it if its key-space is encrypted.
// The change wins over all that after covers; after may be empty.
// It is retried under an idempotency key, so it is applied at most once.
func (c *Client) Write(ctx context.Context, change Change, after Token) (Token, error) {
	return c.WriteWith(ctx, change, WriteOptions{After: after})
}

// WriteWith is [Client.Write] with a condition, or with an idempotency key of your own.
func (c *Client) WriteWith(ctx context.Context, change Change, options WriteOptions) (Token, error) {
	result, err := c.Submit(ctx, change, options)
	return result.Token, err
}

// Submit is [Client.WriteWith], and also tells whether the change was stored unreviewed.
func (c *Client) Submit(ctx context.Context, change Change, options WriteOptions) (WriteResult, error) {
	return c.submit(ctx, TimedChange{Change: change}, options)
}

// submit takes a zero Time for none.
func (c *Client) submit(ctx context.Context, change TimedChange, options WriteOptions) (WriteResult, error) {
	header, err := options.header()
	if err := errors.Join(change.Change.check(), err); err != nil {
		return WriteResult{}, err
	}
	isDemanded := len(header) > 0
	// Repeating a timed put changes nothing, and a key would cost a transaction and bytes on every link.
	if isTimedPut := !change.Time.IsZero() && change.Change.Document != nil; isTimedPut && !isDemanded {
		put := writeRequest(change, options.After, nil)
		put.isIdempotent = c.RetryFor >= 0
		answer, err := ask[written](ctx, c, put)
		return answer.result(), err
	}
	if options.IdempotencyKey == "" && c.RetryFor >= 0 {
		header.Set("Idempotency-Key", rand.Text())
	}
	guarded := writeRequest(change, options.After, header)
	if !isDemanded {
		guarded.givesUpOn = keyObstacles
	}
	answer, err := ask[written](ctx, c, guarded)
	var refusal *Error
	if !errors.As(err, &refusal) || len(header) == 0 {
		return answer.result(), err
	}
	isHeaderLost := strings.HasPrefix(refusal.Message, "guarded = ")
	isKeyInWay := isHeaderLost || slices.Contains(keyObstacles, refusal.Reason)
	if needsGuards := isDemanded || refusal.isOutcomeUnknown; isKeyInWay && !needsGuards {
		answer, err = ask[written](ctx, c, writeRequest(change, options.After, nil))
	}
	return answer.result(), err
}

func (o WriteOptions) header() (http.Header, error) {
	header := http.Header{}
	if !idempotencyKey.MatchString(o.IdempotencyKey) {
		return nil, fmt.Errorf("dwcp: IdempotencyKey = %.300q: give up to 255 printable ASCII characters", o.IdempotencyKey)
	}
	if o.IdempotencyKey != "" {
		header.Set("Idempotency-Key", o.IdempotencyKey)
	}
	if o.If.header != "" {
		if o.If.value == "" {
			return nil, errors.New("dwcp: Unchanged needs an ETag: read the entity with Get, because queries have none")
		}
		header.Set(o.If.header, o.If.value)
	}
	return header, nil
}

func writeRequest(timed TimedChange, after Token, header http.Header) request {
	change := timed.Change
	if change.Delete {
		change = Change{Entity: change.Entity, Document: json.RawMessage("null")}
	}
	body := struct {
		Change
		Token Token           `json:"token,omitempty"`
		TTL   json.RawMessage `json:"ttl_s,omitempty"`
		Time  time.Time       `json:"event_time,omitzero"`
		// With it, a node refuses the change if a proxy has dropped the headers.
		Guarded bool `json:"guarded,omitempty"`
	}{change, after, change.ttlJSON(), timed.Time.UTC(), len(header) > 0}
	return request{
		path: "/state", body: body, header: header, isIdempotent: header.Get("Idempotency-Key") != "",
		retriesOn: []string{"NotYet"}, // a patch waits for its partition's backlog
	}
}
