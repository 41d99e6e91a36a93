// Package dwcp writes and reads the state that DWCP replicates between regions.
//
// A [Producer] writes Avro events to the region's Kafka. A [Client] makes all other calls through a
// node's HTTP API. Both are safe for concurrent use, and calls end with their context.
package dwcp

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net/http"
	"time"
)

// Client calls the nodes of one region. Any of them answers for the whole region.
type Client struct {
	// URL is a node's address, such as http://127.0.0.1:6066, or several with commas between them.
	// All must be of one region: another region has other locks, and would apply a retry again.
	URL string

	ReadToken  string       // bearer token for reads, if the node wants one; empty means WriteToken
	WriteToken string       // bearer token for writes; empty means ReadToken
	HTTP       *http.Client // for TLS settings; nil means http.DefaultClient

	// RetryFor is how long a call is retried where that is safe: a minute by default, and at most
	// five. If it is negative, nothing is retried and writes get no automatic idempotency key.
	RetryFor time.Duration
}

// String returns the URL, so that printing a Client does not show its tokens.
func (c Client) String() string { return c.URL }

// withoutTimeout is for calls that rightly outlast the Timeout of the caller's HTTP client.
func (c Client) withoutTimeout() *Client {
	patient := *cmp.Or(c.HTTP, http.DefaultClient)
	patient.Timeout = 0
	c.HTTP = &patient
	return &c
}

// ErrOutcomeUnknown matches, with [errors.Is], the error of a write that may have been applied.
var ErrOutcomeUnknown = errors.New("the write may have been applied")

// Error is a node's refusal.
type Error struct {
	Status  int    `json:"-"`
	Reason  string `json:"reason"` // one word, such as NotFound or NotYet
	Message string `json:"message"`
	Cause   error  `json:"-"` // why the node had to refuse, if the caller has found that out
	body    []byte

	isOutcomeUnknown bool
}

func (e *Error) Error() string { return fmt.Sprintf("dwcp: %s: %s", e.Reason, e.Message) }

// Unwrap returns the Cause.
func (e *Error) Unwrap() error { return e.Cause }

// Is supports [ErrOutcomeUnknown].
func (e *Error) Is(target error) bool { return target == ErrOutcomeUnknown && e.isOutcomeUnknown }

// Reason returns the reason of a node's refusal, and "" for any other error.
func Reason(err error) string {
	var refusal *Error
	if errors.As(err, &refusal) {
		return refusal.Reason
	}
	return ""
}

type object = map[string]any

// call decodes the answer to a POST or, if body is nil, to a GET.
func call[T any](ctx context.Context, c *Client, path string, body any) (T, error) {
	return ask[T](ctx, c, request{path: path, body: body})
}

func ask[T any](ctx context.Context, c *Client, r request) (answer T, err error) {
	r.read = func(response *http.Response) error { return decodeAnswer(r.path, response.Body, &answer) }
	_, err = c.do(ctx, r)
	return answer, err
}

func sleep(ctx context.Context, pause time.Duration) error {
	select {
	case <-ctx.Done():
		return ctx.Err()
	case <-time.After(pause):
		return nil
	}
}
