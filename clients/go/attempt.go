package dwcp

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"maps"
	"net"
	"net/http"
	"net/http/httptrace"
	"os"
	"slices"
	"strings"
	"sync/atomic"
	"time"
)

const maxErrorBytes = 1 << 20

var errSilent = errors.New("the node does not answer")

// Reasons of a 503 that a node gives before it writes.
var beforeWriting = []string{"ClockTooFar", "NotYet", "PartitionNotHeld", "TooManyConnections", "Unavailable"}

// failure is what is known about an attempt that failed.
type failure struct {
	err          error
	isTransient  bool // another node, or a later attempt, may succeed
	isUnsent     bool
	mayBeApplied bool
}

// attempt sends a request to one node. A timeout of 0 means none.
func (c *Client) attempt(ctx context.Context, node *nodeState, r request, timeout time.Duration) (*http.Response, *failure) {
	ctx, cancel := context.WithCancelCause(ctx)
	giveUp := func() { cancel(errSilent) }
	if timeout > 0 {
		defer time.AfterFunc(timeout, giveUp).Stop()
	}
	settings := *c // a stream outlives this call
	watch := func() func() { return settings.watchNode(ctx, node, cmp.Or(r.quiet, quietTime), giveUp) }
	if isWorthProbing(timeout) {
		defer watch()()
	}
	// net/http itself resends a request with an Idempotency-Key, and reports only the last try.
	var isTraced atomic.Bool // a caller's RoundTripper may not trace
	var sent, answered atomic.Int32
	prepared, err := c.prepare(httptrace.WithClientTrace(ctx, &httptrace.ClientTrace{
		GetConn:              func(string) { isTraced.Store(true) },
		GotConn:              func(httptrace.GotConnInfo) { sent.Add(1) },
		GotFirstResponseByte: func() { answered.Add(1) },
	}), node.url, r)
	if err != nil {
		cancel(nil)
		return nil, &failure{err: fmt.Errorf("dwcp: %w", err)}
	}
	if _, isUpload := r.body.(upload); isUpload && prepared.Body != nil && prepared.Body != http.NoBody {
		prepared.Body = movingBody{prepared.Body, node}
	}
	response, err := c.send(prepared, r.redial)
	if err == nil {
		node.noteAnswer()
		response.Body = movingBody{response.Body, node}
	}
	if err == nil && response.StatusCode == http.StatusOK && r.read == nil {
		if interval := progressInterval(response); interval > 0 && strings.HasPrefix(r.path, "/watch?") {
			watch = func() func() { return watchLines(interval, giveUp) }
		}
		response.Body = streamBody{response.Body, node, ctx, cancel, watch}
		return response, nil
	}
	defer cancel(nil)
	if err == nil {
		if err = r.consume(response); err == nil {
			return response, nil
		}
	}
	isWrite, wasLost := r.body != nil, sent.Load() > answered.Load()
	var refusal *Error
	if errors.As(err, &refusal) {
		return nil, &failure{
			err:          refusal,
			isTransient:  refusal.isTransient(isWrite),
			mayBeApplied: isWrite && (wasLost || refusal.mayBeApplied()),
		}
	}
	var socket *net.OpError
	isBroken := errors.As(err, &socket) || sent.Load() > 0 || os.IsTimeout(err) || ctx.Err() != nil
	isUnsent := isTraced.Load() && sent.Load() == 0
	if context.Cause(ctx) == errSilent {
		err = fmt.Errorf("%s: %w", node.url, errSilent)
	}
	return nil, &failure{fmt.Errorf("dwcp: %w", err), isBroken, isUnsent, isWrite && !isUnsent}
}

func (c *Client) prepare(ctx context.Context, url string, r request) (*http.Request, error) {
	method, token := http.MethodGet, cmp.Or(c.ReadToken, c.WriteToken)
	var content bytes.Buffer
	stream, isUpload := r.body.(upload)
	if r.body != nil {
		method, token = http.MethodPost, cmp.Or(c.WriteToken, c.ReadToken)
		if isUpload {
			method = http.MethodPut
		} else if err := json.NewEncoder(&content).Encode(r.body); err != nil {
			return nil, err
		}
	}
	prepared, err := http.NewRequestWithContext(ctx, method, url+r.path, &content)
	if err != nil {
		return nil, err
	}
	if prepared.URL.Host == "" && c.HTTP == nil {
		return nil, fmt.Errorf("URL = %q: give addresses such as http://127.0.0.1:6066", url)
	}
	maps.Copy(prepared.Header, r.header)
	setCheckingHeaders(prepared.Header, r.path)
	prepared.Header.Set("Content-Type", "application/json")
	if isUpload {
		stream.attachTo(prepared)
	}
	token = strings.TrimSpace(token) // a variable often ends in a newline
	if at := strings.IndexFunc(token, isNotForHeaders); at >= 0 {
		return nil, fmt.Errorf("the bearer token holds %U, which no HTTP header can carry: write it on one line, as plain text", token[at])
	}
	if token != "" {
		prepared.Header.Set("Authorization", "Bearer "+token)
	}
	return prepared, nil
}

func isNotForHeaders(r rune) bool { return (r < ' ' && r != '\t') || r == '\x7f' }

func (r request) consume(response *http.Response) error {
	defer response.Body.Close()
	if response.StatusCode == http.StatusOK {
		if err := r.read(response); err != nil {
			return fmt.Errorf("answer to %s: %w", r.path, err)
		}
		return nil
	}
	text, err := io.ReadAll(io.LimitReader(response.Body, maxErrorBytes))
	var answer struct{ Error *Error }
	if err != nil || json.Unmarshal(text, &answer) != nil || answer.Error == nil || answer.Error.Reason == "" {
		answer.Error = &Error{Reason: "BadAnswer", Message: fmt.Sprintf("%s: %.200q", response.Status, text)}
	}
	answer.Error.Status, answer.Error.body = response.StatusCode, text
	return answer.Error
}

func (e *Error) isTransient(isWrite bool) bool {
	switch e.Reason {
	case "NotYet":
		return isWrite // a reader has said how long to wait
	case "ClockTooFar", "ModuleOff":
		return false
	}
	isLastLine := e.Status == 0
	return isLastLine || e.Status == http.StatusTooManyRequests || e.Status >= http.StatusBadGateway
}

func (e *Error) mayBeApplied() bool {
	var answer struct {
		MaybeStored []int `json:"maybe_stored"`
	}
	if json.Unmarshal(e.body, &answer) == nil && answer.MaybeStored != nil {
		return len(answer.MaybeStored) > 0
	}
	if e.Status < http.StatusMultipleChoices || e.Status == http.StatusSeeOther {
		return true // a gateway says that it has passed the write on
	}
	return e.Status >= http.StatusInternalServerError && !slices.Contains(beforeWriting, e.Reason)
}

// isWorthProbing reports whether probes can end an attempt sooner. A fleet's renewals cause none.
func isWorthProbing(timeout time.Duration) bool { return timeout == 0 || timeout > silentTime }
