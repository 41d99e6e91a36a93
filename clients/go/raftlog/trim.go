package raftlog

import (
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"time"

	"example.com/dwcp"
)

const maxTrimPause = 5 * time.Minute // a failed upload can leave its bytes in Kafka until the next trim

// keepTrimming runs beside the appender, so that commands need not wait for an upload.
func (s *Shipper) keepTrimming(ctx context.Context) {
	var storedIndex uint64
	for wait := retryPause; ctx.Err() == nil; pause(ctx, wait, nil) {
		index, err := s.trim(ctx, storedIndex)
		if err == nil {
			storedIndex = index
			wait = retryPause
		} else if ctx.Err() == nil {
			s.config.Logger.Warn("cannot ship Raft's snapshot yet", "error", err)
			wait = min(2*wait, maxTrimPause)
		}
	}
}

// trim stores Raft's newest snapshot once its commands are shipped, and returns the stored index.
func (s *Shipper) trim(ctx context.Context, storedIndex uint64) (uint64, error) {
	if !s.source.Status().IsLeader {
		return storedIndex, nil
	}
	now, _ := s.observe()
	snapshot, err := s.newestSnapshot()
	if err != nil || snapshot.Index > now.shipped {
		return storedIndex, err
	}
	// The state is that after the last command. A later index would make the log's followers load it.
	if snapshot.Index > now.log.LastIndex {
		snapshot.Index = now.log.LastIndex
		snapshot.Term = now.log.LastTerm
	}
	if snapshot.Index <= storedIndex {
		return storedIndex, nil
	}
	return snapshot.Index, s.upload(ctx, snapshot)
}

// Without terms or digests, a cluster that lost its stores could replace the log with its own state.
func (s *Shipper) newestSnapshot() (Snapshot, error) {
	snapshot, err := s.snapshots.NewestSnapshot()
	if err == nil && snapshot.Index > 0 && snapshot.Term == 0 && s.digests == nil {
		err = errors.New("raftlog: the snapshot has no term: set it, or give the source Digests")
	}
	return snapshot, err
}

// upload does nothing if the log has a snapshot that is as new. Another server's may have other bytes.
func (s *Shipper) upload(ctx context.Context, snapshot Snapshot) error {
	log, err := s.config.describe(ctx)
	if err != nil || log.Snapshot != nil && !replaces(snapshot, *log.Snapshot) {
		return err
	}
	data, err := s.snapshots.OpenSnapshot(snapshot.ID)
	if err != nil {
		return err
	}
	defer data.Close()
	options := dwcp.SnapshotOptions{Index: snapshot.Index, Term: max(1, snapshot.Term), Bytes: snapshot.Bytes, Trim: true, Epoch: s.epoch()}
	var checksum string
	if snapshot.Bytes == 0 { // no slip: Raft itself would restore from it
		checksum = fmt.Sprintf("%x", sha256.Sum256(nil))
	}
	result, err := s.config.Client.StoreCheckedSnapshot(ctx, s.config.Log, data, checksum, options)
	if result.TrimError != "" {
		s.config.Logger.Warn("the log keeps growing", "error", result.TrimError)
	}
	return err
}

func replaces(ours Snapshot, stored dwcp.LogSnapshot) bool {
	return ours.Index > stored.Index || ours.Index == stored.Index && ours.Bytes > 0 && stored.Bytes == 0
}
