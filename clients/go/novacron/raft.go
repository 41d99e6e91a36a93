package novacron

import (
	"fmt"
	"sync"

	"example.com/dwcp/raftlog"
)

// RaftSource is a [raftlog.Source] that holds all commands which one Raft node has applied.
//
// NovaCron's Raft keeps its whole log in memory, but lets nobody read it, and applies it from the
// start after a restart. Its apply messages have no term, so these entries have none.
type RaftSource struct {
	Node interface {
		GetState() (term int64, isLeader bool)
	}
	Epoch uint64 // of the takeover from which this cluster was restored, if any

	mutex    sync.Mutex
	commands [][]byte
	failure  error
}

// Apply takes each apply message, before the service can change its command. If one is missed,
// or is not JSON, [raftlog.Shipper.Ship] ends with the cause.
func (s *RaftSource) Apply(index int64, command any) {
	data, err := raftlog.Canonical(command)
	s.mutex.Lock()
	defer s.mutex.Unlock()
	switch next := int64(len(s.commands)) + 1; {
	case s.failure != nil:
	case index != next:
		s.failure = fmt.Errorf("novacron: index = %d, but %d is next: pass every apply message since the node's start", index, next)
	case err != nil:
		s.failure = fmt.Errorf("novacron: command %d is not JSON: %w", index, err)
	default:
		s.commands = append(s.commands, data)
	}
}

// Status implements [raftlog.Source].
func (s *RaftSource) Status() raftlog.Status {
	term, isLeader := s.Node.GetState()
	s.mutex.Lock()
	defer s.mutex.Unlock()
	applied := uint64(len(s.commands))
	return raftlog.Status{IsLeader: isLeader, Term: uint64(term), CommitIndex: applied, Epoch: s.Epoch, Ended: s.failure}
}

// Entry implements [raftlog.Source].
func (s *RaftSource) Entry(index uint64) (raftlog.Entry, error) {
	s.mutex.Lock()
	defer s.mutex.Unlock()
	return raftlog.Entry{Data: s.commands[index-1]}, nil
}
