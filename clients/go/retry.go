package dwcp

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"net/http"
	"net/url"
	"slices"
	"strings"
	"time"
)

const (
	answerTimeout = 10 * time.Second
	defaultRetry  = time.Minute
	maxRetry      = 5 * time.Minute // half the time for which a region remembers an idempotency key
	firstPause    = 50 * time.Millisecond
	maxPause      = time.Second
)

type request struct {
	path   string
	body   any // nil makes it a GET, and an upload a PUT
	header http.Header
	level  int // the release level that it needs, if that is above the lowest

	isIdempotent     bool                       // retry it even if a node may have applied it
	passesSilentNode bool                       // send it to another node if one gives no answer; any answer is final
	givesUpOn        []string                   // reasons that end the retries, unless it may have been applied
	retriesOn        []string                   // reasons which say of this request that it has had no effect
	timeout          time.Duration              // of the first attempt, if another may follow
	quiet            time.Duration              // when to begin probing a node that has not answered; 0 means quietTime
	isUrgent         bool                       // it should be waiting at a node at the moment when that recovers
	read             func(*http.Response) error // if nil, the caller reads and closes the response
	onAttempt        func()                     // if not nil, called before each attempt
	redial           time.Duration              // if not 0, when to send a second GET beside the first
}

func (c *Client) urls() []string {
	urls := strings.Split(c.URL, ",")
	for i, address := range urls {
		urls[i] = strings.TrimRight(strings.TrimSpace(address), "/")
	}
	return urls
}

// do sends a request to one node after the other, for as long as repeating it is safe.
func (c *Client) do(ctx context.Context, r request) (*http.Response, error) {
	if r.level > 0 {
		if err := c.requireLevel(ctx, r.level); err != nil {
			return nil, err
		}
	}
	list, retries := c.nodeList(), c.newBackoff()
	index, began := int(list.first.Load()), time.Now()
	hasOthers := len(list.nodes) > 1
	isRepeatable := r.isIdempotent || r.body == nil && hasOthers
	var timeout time.Duration
	passesSilence := r.passesSilentNode && hasOthers && c.RetryFor >= 0
	// The only URL may be a balancer, where no probe can tell a silent node from a slow one.
	// So a read is repeated once, and then waits as long as it takes.
	mayRedial := !isRepeatable && r.body == nil
	if mayRedial && c.RetryFor >= 0 && c.httpClient().Timeout > 0 { // it would begin anew for the repeat
		r.redial, mayRedial = cmp.Or(r.timeout, answerTimeout), false
	}
	if (isRepeatable || mayRedial) && c.RetryFor >= 0 || passesSilence {
		timeout = cmp.Or(r.timeout, answerTimeout)
	}
	_, isUpload := r.body.(upload) // can be read only once
	mayBeApplied := false
	for {
		if r.onAttempt != nil {
			r.onAttempt()
		}
		node, sent := c.choose(ctx, list, index), time.Now()
		response, failed := c.attempt(ctx, node, r, timeout)
		if failed == nil {
			return response, nil
		}
		mayBeApplied = (mayBeApplied || failed.mayBeApplied) && !isVerdict(failed.err)
		isLate := errors.Is(failed.err, errSilent) || errors.Is(failed.err, context.DeadlineExceeded)
		if failed.isTransient && hasOthers {
			node.leave(isLate || failed.isUnsent)
			index = node.next
		}
		if errors.Is(failed.err, errSilent) {
			if !hasOthers { // they may lead to the same node
				c.httpClient().CloseIdleConnections()
			}
			if mayRedial && timeout > 0 {
				timeout = 0
				continue
			}
			if passesSilence && timeout == r.timeout { // the first wait must leave time for the next node
				retries = c.newBackoff()
			}
			timeout *= 2 // all nodes may just be slow
		}
		isBusy := Reason(failed.err) == "TooManyRequests" || Reason(failed.err) == "TooManyConnections"
		isUnanswered := Reason(failed.err) == "" || Reason(failed.err) == "BadAnswer"
		isSafe := isRepeatable || passesSilence && isUnanswered || hasOthers && failed.isUnsent || isBusy && !isUpload ||
			r.body == nil && isPassing(failed) || slices.Contains(r.retriesOn, Reason(failed.err))
		givesUp := slices.Contains(r.givesUpOn, Reason(failed.err)) && !mayBeApplied
		if !failed.isTransient || !isSafe || givesUp {
			return nil, withOutcome(failed.err, mayBeApplied)
		}
		// Until some node answers, the search for one counts as a single request.
		if limit := c.httpClient().Timeout; passesSilence && limit > 0 && isLate && !c.hasHeardSince(ctx, list, began) {
			if timeout = min(timeout, limit-time.Since(began)); timeout <= 0 {
				return nil, withOutcome(failed.err, mayBeApplied)
			}
		}
		if Reason(failed.err) != "" && isWorthProbing(timeout) {
			c.checkAlternatives(ctx, list)
		}
		if r.isUrgent {
			retries.waited = time.Since(sent)
		}
		if err := retries.wait(ctx, failed.err); err != nil {
			return nil, withOutcome(err, mayBeApplied)
		}
	}
}

// isPassing reports whether a read may succeed at the same address, which may be a proxy with
// other nodes.
func isPassing(failed *failure) bool {
	var refusal *Error
	if !errors.As(failed.err, &refusal) {
		var noAnswer *url.Error
		return errors.As(failed.err, &noAnswer) && !noAnswer.Timeout() && !failed.isUnsent
	}
	hasNoUpstream := refusal.Status == http.StatusBadGateway || refusal.Status == http.StatusServiceUnavailable
	return refusal.Reason == "PartitionNotHeld" || refusal.Reason == "BadAnswer" && hasNoUpstream
}

// isVerdict reports whether a node refused a write after it had looked for earlier attempts.
func isVerdict(err error) bool {
	var refusal *Error
	return errors.As(err, &refusal) && refusal.Reason != "SessionExpired" && refusal.Reason != "BadAnswer" &&
		(refusal.Status == http.StatusConflict || refusal.Status == http.StatusPreconditionFailed)
}

func withOutcome(err error, mayBeApplied bool) error {
	if !mayBeApplied {
		return err
	}
	if refusal, ok := err.(*Error); ok { // callers may assert this type
		refusal.isOutcomeUnknown = true
		refusal.Message += "; " + ErrOutcomeUnknown.Error()
		return refusal
	}
	return fmt.Errorf("%w; %w", err, ErrOutcomeUnknown)
}

type backoff struct {
	pause    time.Duration
	deadline time.Time
	waited   time.Duration // counts towards the next pause
}

func (c *Client) newBackoff() backoff {
	return backoff{pause: firstPause, deadline: time.Now().Add(min(cmp.Or(c.RetryFor, defaultRetry), maxRetry))}
}

// wait pauses before a retry. If there is to be none, it returns an error with the last failure.
func (b *backoff) wait(ctx context.Context, last error) error {
	if err := sleep(ctx, min(b.pause/2+rand.N(b.pause/2)-b.waited, time.Until(b.deadline))); err != nil {
		if errors.Is(last, err) {
			return last
		}
		return fmt.Errorf("%w; %w", last, err)
	}
	b.pause = min(2*b.pause, maxPause)
	// Also by the wall clock: the monotonic one stops while a machine is suspended.
	if now := time.Now(); !now.Before(b.deadline) || now.Round(0).After(b.deadline) {
		return last
	}
	return nil
}
