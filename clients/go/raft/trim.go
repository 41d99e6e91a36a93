package dwcpraft

import (
	"context"
	"crypto/sha256"
	"fmt"
	"time"

	"example.com/dwcp"
	"github.com/hashicorp/raft"
)

const maxTrimPause = 5 * time.Minute // a failed upload can leave its bytes in Kafka until the next trim

// keepTrimming runs beside the shipper, so that commands need not wait for an upload.
func (r *Raft) keepTrimming(ctx context.Context) {
	var storedIndex uint64
	for wait := retryPause; ctx.Err() == nil; pause(ctx, wait, nil) {
		index, err := r.trim(ctx, storedIndex)
		if err == nil {
			storedIndex = index
			wait = retryPause
		} else if ctx.Err() == nil {
			r.config.Logger.Warn("cannot ship Raft's snapshot yet", "error", err)
			wait = min(2*wait, maxTrimPause)
		}
	}
}

// trim stores Raft's newest snapshot once its commands are shipped, and returns the stored index.
func (r *Raft) trim(ctx context.Context, storedIndex uint64) (uint64, error) {
	if r.State() != raft.Leader {
		return storedIndex, nil
	}
	now, _ := r.observe()
	snapshot, err := r.source.newestSnapshot()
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
	return snapshot.Index, r.upload(ctx, snapshot)
}

// upload does nothing if the log has a snapshot that is as new. Another server's may have other bytes.
func (r *Raft) upload(ctx context.Context, snapshot raft.SnapshotMeta) error {
	log, err := r.config.describe(ctx)
	if err != nil || log.Snapshot != nil && !replaces(snapshot, *log.Snapshot) {
		return err
	}
	meta, data, err := r.source.SnapshotStore.Open(snapshot.ID)
	if err != nil {
		return err
	}
	defer data.Close()
	options := dwcp.SnapshotOptions{Index: snapshot.Index, Term: snapshot.Term, Bytes: meta.Size, Trim: true, Epoch: r.epoch()}
	var checksum string
	if meta.Size == 0 { // no slip: Raft itself would restore from it
		checksum = fmt.Sprintf("%x", sha256.Sum256(nil))
	}
	result, err := r.config.Client.StoreCheckedSnapshot(ctx, r.config.Log, data, checksum, options)
	if result.TrimError != "" {
		r.config.Logger.Warn("the log keeps growing", "error", result.TrimError)
	}
	return err
}

func replaces(ours raft.SnapshotMeta, stored dwcp.LogSnapshot) bool {
	return ours.Index > stored.Index || ours.Index == stored.Index && ours.Size > 0 && stored.Bytes == 0
}
