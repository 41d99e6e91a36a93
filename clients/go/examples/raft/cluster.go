package main

import (
	"io"
	"log"
	"math"

	"example.com/dwcp"
	"go.etcd.io/raft/v3"
	"go.etcd.io/raft/v3/raftpb"
)

// member is one etcd Raft node. A real service has one per process, with a disk and a network.
type member struct {
	*raft.RawNode
	storage  *raft.MemoryStorage
	isolated bool
}

type cluster map[uint64]*member

func newCluster(ids ...uint64) cluster {
	members := cluster{}
	for _, id := range ids {
		storage := raft.NewMemoryStorage()
		voters := raftpb.SnapshotMetadata{Index: 1, Term: 1, ConfState: raftpb.ConfState{Voters: ids}}
		check(storage.ApplySnapshot(raftpb.Snapshot{Metadata: voters}))
		node := must(raft.NewRawNode(&raft.Config{
			ID: id, Storage: storage, ElectionTick: 10, HeartbeatTick: 1, MaxSizePerMsg: 1 << 20, MaxInflightMsgs: 256,
			Logger: &raft.DefaultLogger{Logger: log.New(io.Discard, "", 0)},
		}))
		members[id] = &member{RawNode: node, storage: storage}
	}
	return members
}

// settle stores entries and delivers messages until no member has work left.
func (c cluster) settle() {
	for busy := true; busy; {
		busy = false
		for _, m := range c {
			if !m.HasReady() {
				continue
			}
			busy = true
			ready := m.Ready()
			check(m.storage.Append(ready.Entries))
			for _, message := range ready.Messages {
				if to := c[message.To]; !m.isolated && !to.isolated {
					check(to.Step(message))
				}
			}
			m.Advance(ready)
		}
	}
}

func (c cluster) elect(id uint64) *member {
	check(c[id].Campaign())
	c.settle()
	return c[id]
}

// entries returns the member's whole log, with what is not committed yet.
func (m *member) entries() (entries []dwcp.LogEntry) {
	first, last := must(m.storage.FirstIndex()), must(m.storage.LastIndex())
	for _, entry := range must(m.storage.Entries(first, last+1, math.MaxUint64)) {
		entries = append(entries, dwcp.LogEntry{Term: entry.Term, Index: entry.Index, Data: entry.Data})
	}
	return entries
}
