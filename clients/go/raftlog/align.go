package raftlog

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"

	"example.com/dwcp"
)

var errEndUnread = errors.New("raftlog: the end of the log cannot be read yet")

// align finds where to continue: another leader, or a call without an answer, may have added entries.
func (s *appender) align(ctx context.Context) error {
	log, err := s.append(ctx, nil, dwcp.WaitNone)
	if err != nil {
		return err
	}
	if committed := s.server.source.Status().CommitIndex; log.LastIndex > committed {
		return s.explainLongerLog(log, committed)
	}
	if log.LastIndex != s.log.LastIndex || log.Checksum != s.log.Checksum {
		if err := s.compare(ctx, log); err != nil {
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
func (s *appender) explainLongerLog(log dwcp.LogSummary, committed uint64) error {
	if committed > 0 {
		entry, err := s.server.source.Entry(committed)
		status := s.server.source.Status()
		isEstablished := err == nil && status.IsLeader && entry.Term == status.Term
		if isEstablished && log.LastTerm <= entry.Term && log.LastIndex > status.LastIndex {
			return ErrDiverged
		}
	}
	return fmt.Errorf("raftlog: the log ends at %d, but this server has committed only %d", log.LastIndex, committed)
}

// compare returns [ErrDiverged] if the log is not this cluster's.
func (s *appender) compare(ctx context.Context, log dwcp.LogSummary) error {
	from := log.LastIndex
	if from == 0 {
		return nil
	}
	if s.server.digests != nil {
		return s.compareDigest(ctx, log)
	}
	if s.server.snapshots != nil {
		if _, err := s.server.newestSnapshot(); err != nil { // its entries would pass unseen
			return err
		}
	}
	last, err := s.server.source.Entry(from)
	switch {
	case errors.Is(err, ErrNeedsSnapshot):
		return nil
	case err != nil:
		return err
	case last.storedTerm() != log.LastTerm:
		return ErrDiverged
	case last.Term == 0: // an equal command says nothing about those before it
		from = min(from, s.shipped+1)
	}
	if log.Snapshot != nil {
		from = max(from, log.Snapshot.Index+1)
	}
	for err == nil && from <= log.LastIndex {
		from, err = s.comparePage(ctx, from, log.LastIndex)
	}
	return err
}

func (s *appender) comparePage(ctx context.Context, from, last uint64) (next uint64, err error) {
	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	page, err := s.server.config.Client.ReadLog(ctx, "", s.server.config.Log, from)
	if err != nil {
		return from, err
	}
	if len(page.Entries) == 0 {
		return from, fmt.Errorf("raftlog: entry %d of the log cannot be read yet", from)
	}
	next = from
	for _, stored := range page.Entries {
		for ; next <= min(stored.Index, last); next++ {
			ours, err := s.server.source.Entry(next)
			isGap := next < stored.Index
			switch {
			case errors.Is(err, ErrNeedsSnapshot):
			case err != nil:
				return next, err
			case isGap != ours.IsInternal, !isGap && !bytes.Equal(stored.Data, ours.Data):
				return next, ErrDiverged
			}
		}
	}
	return next, nil
}

func (s *appender) compareDigest(ctx context.Context, log dwcp.LogSummary) error {
	digest, err := s.server.digests.Digest(log.LastIndex)
	if err != nil {
		return err
	}
	stored, err := s.server.config.readEnd(ctx, log, len(digest))
	if err == nil && !bytes.HasPrefix(stored, digest) {
		return ErrDiverged
	}
	return err
}

// readEnd returns the log's last entry, or the first bytes of the snapshot that includes it.
func (c Config) readEnd(ctx context.Context, log dwcp.LogSummary, snapshotBytes int) ([]byte, error) {
	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	if log.Snapshot == nil || log.Snapshot.Index < log.LastIndex {
		page, err := c.Client.ReadLog(ctx, "", c.Log, log.LastIndex)
		if err != nil || len(page.Entries) == 0 {
			return nil, cmp.Or(err, errEndUnread)
		}
		return page.Entries[0].Data, nil
	}
	snapshot, err := c.Client.OpenSnapshot(ctx, c.Log)
	if err != nil {
		return nil, err
	}
	defer snapshot.Close()
	if snapshot.Index != log.LastIndex {
		return nil, errEndUnread
	}
	return io.ReadAll(io.LimitReader(snapshot, int64(snapshotBytes)))
}
