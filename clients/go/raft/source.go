package dwcpraft

import (
	"errors"
	"io"
	"sync"

	"example.com/dwcp/raftlog"
	"github.com/hashicorp/raft"
)

// source reads committed commands from Raft's stores.
//
// Below a snapshot that Raft has loaded, the log store can keep entries that were never applied:
// a deposed leader's, or those that raft.Restore aborted. To learn of such snapshots, source
// stands between Raft and its snapshot store.
type source struct {
	raft.SnapshotStore
	logs   raft.LogStore
	server *Raft

	mutex       sync.Mutex
	loadedIndex uint64
}

func newSource(stores Stores) (*source, error) {
	s := &source{SnapshotStore: stores.Snapshots, logs: stores.Logs}
	newest, err := s.NewestSnapshot()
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

func (s *source) Status() raftlog.Status {
	state := s.server.State()
	status := raftlog.Status{Epoch: s.server.epoch(), CommitIndex: s.server.CommitIndex(), LastIndex: s.server.LastIndex()}
	if state == raft.Shutdown { // as after its removal from the cluster
		status.Ended = raft.ErrRaftShutdown
	}
	if !s.server.isRehearsal() { // which neither ships nor looks for a takeover
		status.IsLeader = state == raft.Leader
		status.Term = s.server.CurrentTerm()
	}
	return status
}

func (s *source) Entry(index uint64) (raftlog.Entry, error) {
	var entry raft.Log
	err := s.logs.GetLog(index, &entry)
	s.mutex.Lock()
	defer s.mutex.Unlock()
	isCommand := entry.Type == raft.LogCommand
	if index <= s.loadedIndex || errors.Is(err, raft.ErrLogNotFound) {
		return raftlog.Entry{}, raftlog.ErrNeedsSnapshot
	}
	return raftlog.Entry{Term: entry.Term, Data: entry.Data, IsInternal: !isCommand, IsPartial: len(entry.Extensions) > 0}, err
}

func (s *source) NewestSnapshot() (raftlog.Snapshot, error) {
	snapshots, err := s.List()
	if err != nil || len(snapshots) == 0 {
		return raftlog.Snapshot{}, err
	}
	newest := snapshots[0]
	return raftlog.Snapshot{ID: newest.ID, Index: newest.Index, Term: newest.Term, Bytes: newest.Size}, nil
}

func (s *source) OpenSnapshot(id string) (io.ReadCloser, error) {
	_, data, err := s.SnapshotStore.Open(id)
	return data, err
}

func (s *source) TakeSnapshot() error { return s.server.Snapshot().Error() }
