package dwcpraft

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"strings"

	"example.com/dwcp"
	"github.com/hashicorp/raft"
)

// Raft has no call that sets the term, but this key is part of its format on disk.
const currentTermKey = "CurrentTerm"

var errLogChanged = errors.New("dwcpraft: the log changed during the restore: repeat it with a new FSM")

// Restore takes the place of [raft.BootstrapCluster] after [dwcp.Client.Promote]. Call it on each
// of the new servers, with empty stores and the same members.
//
// It replays the log into an empty FSM and stores that as Raft's snapshot. As with
// [raft.RecoverCluster], discard this FSM and give [NewRaft] a new one.
func Restore(ctx context.Context, config Config, fsm raft.FSM, stores Stores, transport raft.Transport, members raft.Configuration) error {
	return restore(ctx, config, fsm, stores, transport, members, false)
}

// Rehearse is [Restore] for a trial cluster. It needs no Promote, and reads the copy in any region.
// The cluster never ships, also after a restart, so it cannot disturb the one that writes the log.
func Rehearse(ctx context.Context, config Config, fsm raft.FSM, stores Stores, transport raft.Transport, members raft.Configuration) error {
	return restore(ctx, config, fsm, stores, transport, members, true)
}

func restore(ctx context.Context, config Config, fsm raft.FSM, stores Stores, transport raft.Transport, members raft.Configuration, isRehearsal bool) error {
	if err := config.check(); err != nil {
		return err
	}
	if len(members.Servers) == 0 {
		return errors.New("dwcpraft: members is empty: name the servers of the new cluster")
	}
	if hasState, err := raft.HasExistingState(stores.Logs, stores.Stable, stores.Snapshots); err != nil {
		return err
	} else if hasState {
		return fmt.Errorf("dwcpraft: Restore needs empty stores: %w", raft.ErrCantBootstrap)
	}
	describing, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	log, err := config.Client.DescribeLog(describing, config.Log)
	if err != nil {
		return err
	}
	if record := log.Incomplete; record != nil {
		const remedy = "upgrade the nodes, or run `dwcp log promote` with --force"
		return fmt.Errorf("dwcpraft: %s has an %w at offset %d: %s", record.Topic, dwcp.ErrUnknownSchema, record.Offset, remedy)
	}
	epoch := log.Epoch
	if isRehearsal {
		epoch = rehearsalEpoch
	} else if err := checkOrigin(ctx, config, log); err != nil {
		return err
	}
	if err := replay(ctx, config, log, fsm); err != nil {
		return err
	}
	snapshot, err := fsm.Snapshot()
	if err != nil {
		return err
	}
	defer snapshot.Release()
	// The term goes first: a snapshot alone would start a cluster in the wrong epoch.
	if err := stores.Stable.SetUint64([]byte(currentTermKey), max(epoch*termsPerEpoch, log.LeaderTerm)); err != nil {
		return err
	}
	index := max(1, log.LastIndex) // even an empty cluster has its configuration at 1
	sink, err := stores.Snapshots.Create(raft.SnapshotVersionMax, index, max(1, log.LastTerm), members, index, transport)
	if err != nil {
		return err
	}
	if err := snapshot.Persist(sink); err != nil {
		return errors.Join(err, sink.Cancel())
	}
	return sink.Close()
}

func checkOrigin(ctx context.Context, config Config, log dwcp.LogSummary) error {
	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	federation, err := config.Client.Federation(ctx)
	region := federation.Region
	if err == nil && (log.Origin != region || log.SupersededBy != nil) {
		err = fmt.Errorf("dwcpraft: %s is not the origin of %q: run `dwcp log promote` or call Promote first, or Rehearse", region, config.Log)
	}
	return err
}

// replay brings an FSM to the log's LastIndex. Servers that were restored earlier may be adding to it.
func replay(ctx context.Context, config Config, log dwcp.LogSummary, fsm raft.FSM) error {
	next := uint64(1)
	start := log.Snapshot
	if covered := log.Covered; covered != nil && !covered.HasGap {
		start = covered.Snapshot // the entries give the state, even if the empty snapshot is a slip
	} else if covered != nil {
		if err := checkEmptyState(fsm); err != nil {
			const remedy = "store the right one, or go back to the entries before it"
			return fmt.Errorf("%w (%w): %s by `dwcp log promote` with --discard-empty-snapshot", ErrEmptySnapshot, err, remedy)
		}
		cmp.Or(config.Logger, slog.Default()).Warn("restoring from an empty snapshot without a checksum: check the state before Ship", "log", config.Log)
	}
	if start != nil {
		if err := loadSnapshot(ctx, config, *start, fsm); err != nil {
			return err
		}
		next = start.Index + 1
	}
	for next <= log.LastIndex {
		page, err := config.Client.ReadLog(ctx, "", config.Log, next)
		if err != nil {
			return err
		}
		if page.Epoch != log.Epoch || page.Origin != log.Origin || len(page.Entries) == 0 {
			return errLogChanged
		}
		for _, entry := range page.Entries {
			if entry.Index <= log.LastIndex {
				fsm.Apply(&raft.Log{Type: raft.LogCommand, Index: entry.Index, Term: entry.Term, Data: entry.Data})
			}
		}
		next = page.NextIndex
	}
	return nil
}

// checkEmptyState fails unless the FSM has a state that it writes as no bytes.
func checkEmptyState(fsm raft.FSM) error {
	if err := fsm.Restore(io.NopCloser(strings.NewReader(""))); err != nil {
		return err
	}
	snapshot, err := fsm.Snapshot()
	if err != nil {
		return err
	}
	defer snapshot.Release()
	var sink countingSink
	if err := snapshot.Persist(&sink); err != nil || sink.size == 0 {
		return err
	}
	return fmt.Errorf("the FSM writes that state as %d bytes", sink.size)
}

type countingSink struct {
	raft.DiscardSnapshotSink
	size int
}

func (s *countingSink) Write(data []byte) (int, error) {
	s.size += len(data)
	return len(data), nil
}

func loadSnapshot(ctx context.Context, config Config, expected dwcp.LogSnapshot, fsm raft.FSM) error {
	snapshot, err := config.Client.OpenSnapshot(ctx, config.Log)
	if err == nil && snapshot.Bytes == 0 && snapshot.LogSnapshot != expected { // it covers the expected one
		snapshot.Close()
		snapshot, err = config.Client.OpenSnapshotAt(ctx, config.Log, expected.Index)
	}
	if err != nil {
		return err
	}
	defer snapshot.Close()
	if snapshot.Index != expected.Index || snapshot.SHA256 != expected.SHA256 {
		return errLogChanged
	}
	if err := fsm.Restore(io.NopCloser(snapshot)); err != nil {
		return err
	}
	_, err = io.Copy(io.Discard, snapshot) // a decoder may stop before the end, where the hash is checked
	return err
}
