package dwcp

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/url"
	"time"
)

// LogEntry is an entry of a service's consensus log.
type LogEntry struct {
	Term  uint64 `json:"term"`
	Index uint64 `json:"index"`
	Data  []byte `json:"data"`
}

// Wait says how many target regions must hold entries before [Client.ReplicateLog] returns.
type Wait string

// The origin does not count; it has always stored the entries.
const (
	WaitNone     Wait = "none"
	WaitOne      Wait = "one"
	WaitMajority Wait = "majority"
	WaitAll      Wait = "all"
)

// LogOptions are all optional.
type LogOptions struct {
	Regions      []string      `json:"regions"` // nil: those named before, or else all
	Wait         Wait          `json:"wait,omitempty"`
	Timeout      time.Duration `json:"-"`                       // for Wait; default 10 s, at most 50 s
	LeaderTerm   uint64        `json:"leader_term,omitempty"`   // default: the last entry's term
	PreviousTerm uint64        `json:"previous_term,omitempty"` // required of the entry before the first
}

// LogSummary describes a log in one region. Equal logs have equal checksums.
type LogSummary struct {
	Origin     string
	FirstIndex uint64 `json:"first_index"`
	LastIndex  uint64 `json:"last_index"`
	LastTerm   uint64 `json:"last_term"`
	Checksum   string
}

// LogResult is the outcome of an append.
type LogResult struct {
	LogSummary
	Appended int               // entries that were new
	HeldBy   []string          `json:"held_by"`
	Pending  map[string]string // the other target regions, each with the reason
}

// LogPage holds consecutive entries. If PreviousTerm is not the term of the entry that the caller
// read before them, a later leader has overwritten that entry: read from an earlier index.
type LogPage struct {
	LogSummary
	Entries      []LogEntry
	PreviousTerm uint64 `json:"previous_term"`
	NextIndex    uint64 `json:"next_index"`
}

// ReplicateLog appends consecutive entries and has them copied to other regions. It is safe to
// repeat. With NotYet they are stored but not confirmed; with StaleTerm, IndexGap or EntryMismatch
// they are not stored. The result describes the log in these cases too.
func (c *Client) ReplicateLog(ctx context.Context, log string, entries []LogEntry, options LogOptions) (LogResult, error) {
	body := struct {
		LogOptions
		Entries []LogEntry `json:"entries"`
		Seconds float64    `json:"wait_s,omitempty"`
	}{options, entries, options.Timeout.Seconds()}
	result, err := call[LogResult](ctx, c, "/logs/"+url.PathEscape(log), body)
	var refusal *Error
	if errors.As(err, &refusal) {
		_ = json.Unmarshal(refusal.body, &result) // a proxy's error page leaves it empty
	}
	return result, err
}

// ReadLog returns one page from an index on; more follow while NextIndex <= LastIndex.
// The origin may be empty unless several regions write a log of this name.
func (c *Client) ReadLog(ctx context.Context, origin, log string, from uint64) (LogPage, error) {
	path := fmt.Sprintf("/logs/%s?from=%d&origin=%s", url.PathEscape(log), from, url.QueryEscape(origin))
	return call[LogPage](ctx, c, path, nil)
}
