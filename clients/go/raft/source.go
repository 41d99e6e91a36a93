package dwcpraft

import (
	"errors"
	"io"
	"sync"

	"example.com/dwcp"
	"github.com/hashicorp/raft"
)

const (
	maxBatchEntries = 5_000
	maxBatchBytes   = 2 << 20
	maxEntryBytes   = 9_900_000 // an append takes 10,000,000 with its framing
)

var errNeedsSnapshot = errors.New("dwcpraft: only a snapshot can carry this entry")

// source reads committed commands from Raft's stores.
//
// Below a snapshot that Raft has loaded, the log store can keep entries that were never applied:
// a deposed leader's, or those that raft.Restore aborted. To learn of such snapshots, source
// stands between Raft and its snapshot store.
type source struct {
	raft.SnapshotStore
	logs raft.LogStore

	mutex       sync.Mutex
	loadedIndex uint64
}

func newSource(stores Stores) (*source, error) {
	s := &source{SnapshotStore: stores.Snapshots, logs: stores.Logs}
	newest, err := s.newestSnapshot()
	s.loadedIndex = newest.Index
	return s, err
}

// Open is for Raft alone.
func (s *source) Open(id string) (*raft.SnapshotMeta, io.ReadCloser, error) {
	meta, data, err := s.SnapshotStore.Open(id)
	if err == nil {
		s.mutex.Lock()
		defer s.mutex.Unlock()
		s.loadedIndex = max(s.loadedIndex, meta.Index)
	}
	return meta, data, err
}

// newestSnapshot has the index 0 if there is none.
func (s *source) newestSnapshot() (raft.SnapshotMeta, error) {
	snapshots, err := s.List()
	if err != nil || len(snapshots) == 0 {
		return raft.SnapshotMeta{}, err
	}
	return *snapshots[0], nil
}

// entry takes a committed index.
func (s *source) entry(index uint64) (entry raft.Log, err error) {
	err = s.logs.GetLog(index, &entry)
	s.mutex.Lock()
	defer s.mutex.Unlock()
	if index <= s.loadedIndex || errors.Is(err, raft.ErrLogNotFound) {
		return entry, errNeedsSnapshot
	}
	return entry, err
}

// commands returns the next batch, and the index up to which it has looked.
func (s *source) commands(after, committed uint64) (batch []dwcp.LogEntry, through uint64, err error) {
	size := 0
	for through = after; through < committed && len(batch) < maxBatchEntries; through++ {
		entry, err := s.entry(through + 1)
		if err == nil && entry.Type != raft.LogCommand {
			continue
		}
		if len(entry.Data) > maxEntryBytes || len(entry.Extensions) > 0 {
			err = errNeedsSnapshot
		}
		size += len(entry.Data)
		if len(batch) > 0 && (err != nil || size > maxBatchBytes) {
			break
		}
		if err != nil {
			return nil, through, err
		}
		batch = append(batch, dwcp.LogEntry{Term: entry.Term, Index: entry.Index, Data: entry.Data})
	}
	return batch, through, nil
}
