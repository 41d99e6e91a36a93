package dwcpraft

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"time"

	"example.com/dwcp"
	"github.com/hashicorp/raft"
)

const (
	callTimeout   = 30 * time.Second
	idlePause     = 2 * time.Second // between looks for a takeover
	maxRetryPause = 2 * time.Second
)

// shipper is the state of the loop that appends to the log.
type shipper struct {
	progress
	server    *Raft
	isAligned bool // `shipped` is known to fit the end of the log
	lookedAt  time.Time
	region    string // the cluster's own, once it is known
}

func (s *shipper) run(ctx context.Context) error {
	backoff := pollPause
	for {
		before := s.shipped
		err := s.step(ctx)
		if dwcp.Reason(err) == "NotOrigin" { // also the answer if the log's topic is lost
			err = errors.Join(s.lookForTakeover(ctx), err)
		}
		s.hasEnded = ctx.Err() != nil || isFinal(err)
		s.failure = cmp.Or(context.Cause(ctx), err, s.failure)
		s.server.publish(s.progress)
		switch {
		case s.hasEnded:
			return s.failure
		case err != nil:
			s.server.config.Logger.Warn("cannot ship the Raft log yet", "error", err)
			s.isAligned = false
			pause(ctx, backoff, nil)
			backoff = min(2*backoff, maxRetryPause)
		case s.shipped == before:
			pause(ctx, pollPause, s.server.wake)
		default:
			backoff = pollPause
		}
	}
}

func isFinal(err error) bool {
	return errors.Is(err, ErrSuperseded) || errors.Is(err, ErrDiverged) || errors.Is(err, raft.ErrRaftShutdown)
}

func (s *shipper) step(ctx context.Context) error {
	state := s.server.State()
	s.isAligned = s.isAligned && state == raft.Leader
	switch {
	case state == raft.Shutdown: // as after its removal from the cluster
		return raft.ErrRaftShutdown
	case s.server.isRehearsal():
		return nil
	case state == raft.Leader && !s.isAligned:
		return s.align(ctx)
	case state == raft.Leader && s.confirmed < s.server.CommitIndex():
		return s.ship(ctx)
	case time.Since(s.lookedAt) > idlePause && s.server.CurrentTerm() > 0: // a new voter has no epoch yet
		return s.lookForTakeover(ctx)
	}
	return nil
}

// align finds where to continue: another leader, or a call without an answer, may have added entries.
func (s *shipper) align(ctx context.Context) error {
	log, err := s.append(ctx, nil, dwcp.WaitNone)
	if err != nil {
		return err
	}
	if committed := s.server.CommitIndex(); log.LastIndex > committed {
		return s.explainLongerLog(log, committed)
	}
	if log.LastIndex != s.log.LastIndex || log.Checksum != s.log.Checksum {
		if err := s.compareLastEntry(ctx, log); err != nil {
			return err
		}
		s.shipped = log.LastIndex
		s.confirmed = min(s.confirmed, s.shipped)
	}
	s.log = log
	s.isAligned = true
	return nil
}

// Once a leader has committed in its term, it has all that can be committed up to that term.
func (s *shipper) explainLongerLog(log dwcp.LogSummary, committed uint64) error {
	entry, err := s.server.source.entry(committed)
	isEstablished := err == nil && s.server.State() == raft.Leader && entry.Term == s.server.CurrentTerm()
	if isEstablished && log.LastTerm <= entry.Term && log.LastIndex > s.server.LastIndex() {
		return ErrDiverged
	}
	return fmt.Errorf("dwcpraft: the log ends at %d, but this server has committed only %d", log.LastIndex, committed)
}

func (s *shipper) compareLastEntry(ctx context.Context, log dwcp.LogSummary) error {
	ours, err := s.server.source.entry(log.LastIndex)
	switch {
	case errors.Is(err, errNeedsSnapshot):
		return nil
	case err != nil:
		return err
	case ours.Term != log.LastTerm:
		return ErrDiverged
	case log.Snapshot != nil && log.Snapshot.Index == log.LastIndex:
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	page, err := s.server.config.Client.ReadLog(ctx, "", s.server.config.Log, log.LastIndex)
	if len(page.Entries) > 0 && !bytes.Equal(page.Entries[0].Data, ours.Data) {
		return ErrDiverged
	}
	return err
}

// ship appends the next commands, if there are any, and waits for the targets.
func (s *shipper) ship(ctx context.Context) error {
	batch, through, err := s.server.source.commands(s.shipped, s.server.CommitIndex())
	if errors.Is(err, errNeedsSnapshot) {
		return s.bridge(ctx, through+1)
	} else if err != nil {
		return err
	}
	lastIndex := s.log.LastIndex
	if len(batch) > 0 {
		lastIndex = batch[len(batch)-1].Index
	}
	log, err := s.append(ctx, batch, s.server.config.Wait)
	s.isAligned = err == nil && log.LastIndex == lastIndex
	if s.isAligned {
		s.log = log
		s.shipped = through
		s.confirmed = through
		s.failure = nil
	}
	return err
}

func (s *shipper) append(ctx context.Context, batch []dwcp.LogEntry, wait dwcp.Wait) (dwcp.LogSummary, error) {
	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	config := s.server.config
	options := dwcp.LogOptions{Failover: true, Epoch: s.server.epoch(), Regions: config.Regions, Wait: wait}
	if len(batch) > 0 {
		options.PreviousIndex = &s.log.LastIndex
		options.PreviousTerm = s.log.LastTerm
	}
	result, err := config.Client.ReplicateLog(ctx, config.Log, batch, options)
	s.lookedAt = time.Now()
	return result.LogSummary, err
}

// bridge replaces the log by a snapshot that includes an entry which cannot be shipped.
func (s *shipper) bridge(ctx context.Context, index uint64) error {
	snapshot, err := s.server.source.newestSnapshot()
	switch {
	case err != nil:
		return err
	case snapshot.Index < index:
		return s.server.Snapshot().Error()
	case snapshot.Index > s.server.CommitIndex(): // raft.Restore has not reached a quorum yet
		return nil
	}
	s.isAligned = false
	return s.server.upload(ctx, snapshot)
}
