// Package raftlog copies what any Raft cluster commits to other regions, as a service log.
//
// The leader reads commands and snapshots from a [Source]. So nothing queues up in memory while
// DWCP is away, and Raft never waits for it.
package raftlog

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"sync"
	"time"

	"example.com/dwcp"
)

const (
	pollPause  = 50 * time.Millisecond // a source does not announce commits
	retryPause = 500 * time.Millisecond
)

var (
	// ErrSuperseded means that a takeover has ended this cluster's epoch.
	ErrSuperseded = errors.New("raftlog: the log was taken over: stop this cluster")
	// ErrDiverged means that another cluster has written the log.
	ErrDiverged = errors.New("raftlog: the log has entries that this cluster lacks: restore from it, or use another log")
	// ErrNotLeader is what [Shipper.Confirm] returns on a server that does not lead.
	ErrNotLeader = errors.New("raftlog: this server does not lead: confirm at the leader")
)

// Config needs Client and Log.
type Config struct {
	Client  *dwcp.Client // for the nodes of the cluster's own region
	Log     string
	Regions []string     // targets; nil means those named before, or else all
	Wait    dwcp.Wait    // how many of them [Shipper.Confirm] waits for; default: one
	Logger  *slog.Logger // for failures that are retried; default: slog's
}

// Shipper ships one server's log. It confirms only commands that the targets hold.
type Shipper struct {
	config    Config
	source    Source
	snapshots Snapshots // nil if the source has none
	digests   Digests   // likewise
	wake      chan struct{}

	mutex    sync.Mutex
	progress progress
	changed  chan struct{} // closed and replaced with each change of progress
}

type progress struct {
	log       dwcp.LogSummary
	shipped   uint64 // the log has all commands up to this Raft index
	confirmed uint64 // and enough targets have those up to this one
	failure   error  // the last one since a confirmation
	hasEnded  bool
}

// New takes a source that may also have [Snapshots] and [Digests]. Run [Shipper.Ship] next.
func New(config Config, source Source) (*Shipper, error) {
	if config.Client == nil || config.Log == "" || source == nil {
		return nil, errors.New("raftlog: set Config.Client and Config.Log, and give a source")
	}
	config.Wait = cmp.Or(config.Wait, dwcp.WaitOne)
	config.Logger = cmp.Or(config.Logger, slog.Default()).With("log", config.Log)
	snapshots, _ := source.(Snapshots)
	digests, _ := source.(Digests)
	return &Shipper{config: config, source: source, snapshots: snapshots, digests: digests, wake: make(chan struct{}, 1), changed: make(chan struct{})}, nil
}

func (c Config) describe(ctx context.Context) (dwcp.LogSummary, error) {
	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	return c.Client.DescribeLog(ctx, c.Log)
}

func (c Config) region(ctx context.Context) (string, error) {
	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	federation, err := c.Client.Federation(ctx)
	return federation.Region, err
}

// Ship copies commands and snapshots whenever this server leads. Run it once on every server.
// It returns [ErrSuperseded], [ErrDiverged], [Status.Ended] or the error of ctx, and
// retries after all others.
func (s *Shipper) Ship(ctx context.Context) error {
	ctx, cancel := context.WithCancel(ctx)
	trimmingEnded := make(chan struct{})
	go func() {
		defer close(trimmingEnded)
		if s.snapshots != nil {
			s.keepTrimming(ctx)
		}
	}()
	err := (&appender{server: s}).run(ctx)
	cancel()
	<-trimmingEnded
	return err
}

// Confirm waits until the targets hold all commands up to an index that Raft has committed.
// After an error they may or may not survive a takeover. After [ErrNotLeader], the next leader
// can confirm the same index.
func (s *Shipper) Confirm(ctx context.Context, index uint64) error {
	select {
	case s.wake <- struct{}{}:
	default:
	}
	for {
		now, changed := s.observe()
		switch {
		case index <= now.confirmed:
			return nil
		case now.hasEnded:
			return now.failure
		case !s.source.Status().IsLeader:
			return ErrNotLeader
		case ctx.Err() != nil:
			return fmt.Errorf("raftlog: entry %d is not confirmed: %w", index, errors.Join(ctx.Err(), now.failure))
		}
		pause(ctx, retryPause, changed)
	}
}

func (s *Shipper) epoch() uint64 { return max(1, s.source.Status().Epoch) }

func (s *Shipper) observe() (progress, <-chan struct{}) {
	s.mutex.Lock()
	defer s.mutex.Unlock()
	return s.progress, s.changed
}

func (s *Shipper) publish(now progress) {
	s.mutex.Lock()
	defer s.mutex.Unlock()
	s.progress = now
	close(s.changed)
	s.changed = make(chan struct{})
}

func pause(ctx context.Context, duration time.Duration, wake <-chan struct{}) {
	select {
	case <-ctx.Done():
	case <-wake:
	case <-time.After(duration):
	}
}
