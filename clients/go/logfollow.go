package dwcp

import (
	"context"
	"errors"
	"fmt"
	"iter"
	"net/url"
	"time"
)

const logPollTime = 25 * time.Second // below the idle timeouts of common proxies

// ErrOverwritten means that a later leader or a takeover has removed entries that a follower read.
var ErrOverwritten = errors.New("dwcp: entries that were read are no longer in the log: start again from its snapshot")

// FollowLogOptions say where to begin. To resume, give the last page's NextIndex and NextChecksum.
type FollowLogOptions struct {
	From     uint64 // 0: the first entry that no trim has deleted
	Checksum string // of the entries before From, if the caller has read them
	Origin   string // as in [Client.ReadLog]; leave it empty to follow takeovers
}

// FollowLog yields a log's entries as they arrive. It ends only with an error: [ErrOverwritten],
// that of ctx, a refusal, or the last failure after [Client.RetryFor]. After EntriesGone, load
// [Client.OpenSnapshot] and follow from the index after it.
func (c *Client) FollowLog(ctx context.Context, log string, options FollowLogOptions) iter.Seq2[LogPage, error] {
	return func(yield func(LogPage, error) bool) {
		next := options
		wasReached := false    // a caller may resume in a region that is behind
		var wait time.Duration // the first answer checks the caller's checksum at once
		for {
			page, err := c.pollLog(ctx, log, next, wait)
			wait = logPollTime
			wasReached = wasReached || page.PreviousChecksum != "" || len(page.Entries) > 0
			if err == nil && wasReached && next.Checksum != "" && page.PreviousChecksum != next.Checksum {
				err = ErrOverwritten
			}
			if err != nil {
				yield(LogPage{LogSummary: page.LogSummary}, err)
				return
			}
			if len(page.Entries) == 0 {
				continue
			}
			if !yield(page, nil) {
				return
			}
			next.From = page.NextIndex
			next.Checksum = page.NextChecksum
		}
	}
}

func (c *Client) pollLog(ctx context.Context, log string, next FollowLogOptions, wait time.Duration) (LogPage, error) {
	path := fmt.Sprintf("%s?from=%d&origin=%s", logPath(log), next.From, url.QueryEscape(next.Origin))
	if wait > 0 {
		path += fmt.Sprint("&wait_s=", wait.Seconds())
	}
	return askLog[LogPage](ctx, c.withoutTimeout(), request{path: path, isIdempotent: true, timeout: wait + answerTimeout})
}
