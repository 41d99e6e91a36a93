// Package dwcpraft copies what a hashicorp/raft cluster commits to other regions, and restores
// the cluster there.
//
// The leader reads commands and snapshots from Raft's own stores. So nothing queues up in memory
// while DWCP is away, and Raft never waits for it.
package dwcpraft

import (
	"context"
	"errors"
	"log/slog"
	"sync/atomic"
	"time"

	"example.com/dwcp"
	"example.com/dwcp/raftlog"
	"github.com/hashicorp/raft"
)

const (
	callTimeout = 30 * time.Second

	// A cluster that is restored in epoch 2 counts its terms from 2,000,000,000. So Raft itself
	// stores the epoch and tells new voters, and no election of an older cluster catches up.
	termsPerEpoch = 1_000_000_000

	// No log reaches this epoch, so no node would take a write from a rehearsal.
	rehearsalEpoch = 1_000_000
)

var (
	// ErrSuperseded means that a takeover has ended this cluster's epoch.
	ErrSuperseded = raftlog.ErrSuperseded
	// ErrDiverged means that another cluster has written the log.
	ErrDiverged = raftlog.ErrDiverged
	// ErrEmptySnapshot means that [Restore] or [Rehearse] would start from an empty snapshot that the FSM cannot have written.
	ErrEmptySnapshot = errors.New("dwcpraft: only an empty snapshot leads to the log's end")
	// ErrRehearsal is what [Raft.Confirm] returns in a cluster that [Rehearse] has made.
	ErrRehearsal = errors.New("dwcpraft: this cluster is a rehearsal, and ships nothing")
)

// Config needs Client and Log.
type Config struct {
	Client  *dwcp.Client // for the nodes of the cluster's own region
	Log     string
	Regions []string     // targets; nil means those named before, or else all
	Wait    dwcp.Wait    // how many of them [Raft.Confirm] waits for; default: one
	Logger  *slog.Logger // for failures that are retried; default: slog's
}

// Stores are those of one Raft server.
type Stores struct {
	Logs      raft.LogStore
	Stable    raft.StableStore
	Snapshots raft.SnapshotStore
}

// Raft is a Raft server that can ship its log.
type Raft struct {
	*raft.Raft
	shipper *raftlog.Shipper

	repairedEpoch atomic.Uint64

	// Raft's State cannot tell of a shutdown: a last message may make it a follower again.
	running context.Context
	stop    context.CancelFunc
}

// NewRaft takes the place of [raft.NewRaft]. Run [Raft.Ship] next.
func NewRaft(config Config, raftConfig *raft.Config, fsm raft.FSM, stores Stores, transport raft.Transport) (*Raft, error) {
	if err := config.check(); err != nil {
		return nil, err
	}
	source, err := newSource(stores)
	if err != nil {
		return nil, err
	}
	r := &Raft{}
	source.server = r
	if r.shipper, err = raftlog.New(raftlog.Config(config), source); err != nil {
		return nil, err
	}
	if r.Raft, err = raft.NewRaft(raftConfig, fsm, stores.Logs, stores.Stable, source, transport); err != nil {
		return nil, err
	}
	r.running, r.stop = context.WithCancel(context.Background())
	return r, nil
}

// Shutdown stops Raft and ends [Raft.Ship].
func (r *Raft) Shutdown() raft.Future {
	r.stop()
	return r.Raft.Shutdown()
}

func (c Config) check() error {
	if c.Client == nil || c.Log == "" {
		return errors.New("dwcpraft: set Config.Client and Config.Log")
	}
	return nil
}

// Ship copies commands and snapshots whenever this server leads. Run it once on every server.
// It returns [ErrSuperseded], [ErrDiverged], [raft.ErrRaftShutdown] or the error of ctx, and
// retries after all others.
func (r *Raft) Ship(ctx context.Context) error {
	ctx, cancel := context.WithCancelCause(ctx)
	defer context.AfterFunc(r.running, func() { cancel(raft.ErrRaftShutdown) })()
	defer cancel(nil)
	return r.shipper.Ship(ctx)
}

// Confirm waits until the targets hold all commands up to an index, such as [raft.ApplyFuture]'s.
// After an error they may or may not survive a takeover. After [raft.ErrNotLeader], the next leader
// can confirm the same index.
func (r *Raft) Confirm(ctx context.Context, index uint64) error {
	err := r.shipper.Confirm(ctx, index)
	switch {
	case err != nil && r.isRehearsal():
		return ErrRehearsal
	case errors.Is(err, raftlog.ErrNotLeader):
		return raft.ErrNotLeader
	}
	return err
}

// SetEpoch lets a cluster keep its stores when a Promote in its own region repairs the log. Give every
// server that takeover's epoch beforehand, and again before [Raft.Ship] at each later start. Restore
// no other cluster in that epoch.
func (r *Raft) SetEpoch(epoch uint64) { r.repairedEpoch.Store(epoch) }

func (r *Raft) epoch() uint64 { return max(1, r.repairedEpoch.Load(), r.CurrentTerm()/termsPerEpoch) }

func (r *Raft) isRehearsal() bool { return r.epoch() >= rehearsalEpoch }
