package novacron

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"slices"
	"sync"

	"example.com/dwcp/raftlog"
)

const maxSnapshotBytes = 1 << 30 // the nodes'

// source keeps a node's recent commands, because NovaCron's Raft lets nobody read its log.
//
// That Raft has no snapshots, and applies its log from index 1 after each start. So the snapshots
// are the service's, and the log's index of a command is Raft's plus that of config.Start.
type source struct {
	config  RaftConfig
	node    Node
	service Service

	// Whoever changes a field holds applying, so shipping goes on during a slow call of the service.
	applying           sync.Mutex
	bytesSinceSnapshot int

	mutex         sync.Mutex
	digests       []digest // from config.Start.Index on
	commands      [][]byte // the last ones, since the snapshot before the newest
	snapshot      []byte
	snapshotIndex uint64
	failure       error
}

func newSource(config RaftConfig, node Node, service Service) (*source, error) {
	start := config.Start
	s := &source{config: config, node: node, service: service, digests: make([]digest, 1)}
	if start.Index == 0 {
		return s, nil
	}
	history, state, err := unframe(start.Snapshot)
	if err != nil {
		return nil, err
	}
	s.digests[0] = history
	s.snapshot = start.Snapshot
	s.snapshotIndex = start.Index
	return s, service.Restore(state)
}

func (s *source) lastIndex() uint64 { return s.config.Start.Index + uint64(len(s.digests)-1) }

func (s *source) digestAt(index uint64) digest { return s.digests[index-s.config.Start.Index] }

func (s *source) apply(index int64, command any) error {
	s.applying.Lock()
	defer s.applying.Unlock()
	data, err := raftlog.Canonical(command)
	switch next := int64(len(s.digests)); {
	case s.failure != nil:
		return s.failure
	case index != next:
		return s.fail(fmt.Errorf("novacron: index = %d, but %d is next: pass every apply message since the node's start", index, next))
	case errors.Is(err, raftlog.ErrInexact): // too late to refuse: the followers have applied these bytes
		s.config.Logger.Error("Raft has changed a command: use Raft.Submit, which refuses it", "index", index, "error", err)
	case err != nil:
		return s.fail(fmt.Errorf("novacron: command %d is not JSON: %w", index, err))
	}
	s.service.Apply(data)
	s.add(data)
	s.bytesSinceSnapshot += framingBytes + len(data)
	if s.bytesSinceSnapshot >= max(s.config.SnapshotAfterBytes, len(s.snapshot)) {
		if err := s.compact(); err != nil {
			s.config.Logger.Warn("no snapshot, so the log keeps growing", "error", err)
		}
	}
	return nil
}

func (s *source) fail(cause error) error {
	s.mutex.Lock()
	defer s.mutex.Unlock()
	s.failure = cause
	return cause
}

func (s *source) add(command []byte) {
	s.mutex.Lock()
	defer s.mutex.Unlock()
	s.digests = append(s.digests, s.digestAt(s.lastIndex()).after(command))
	s.commands = append(s.commands, command)
}

// compact keeps the commands since the previous snapshot, so that a short lag needs no upload.
func (s *source) compact() error {
	s.bytesSinceSnapshot = 0
	state, err := s.service.Snapshot()
	if err != nil {
		return err
	}
	if headerBytes+len(state) > maxSnapshotBytes {
		return fmt.Errorf("novacron: the snapshot has %d bytes: keep it below 1 GiB", len(state))
	}
	snapshot := s.digestAt(s.lastIndex()).frame(state)
	s.mutex.Lock()
	defer s.mutex.Unlock()
	keptCount := int(s.lastIndex() - s.snapshotIndex)
	s.commands = slices.Clone(s.commands[len(s.commands)-keptCount:])
	s.snapshot = snapshot
	s.snapshotIndex = s.lastIndex()
	return nil
}

func (s *source) Status() raftlog.Status {
	term, isLeader := s.node.GetState()
	s.mutex.Lock()
	defer s.mutex.Unlock()
	return raftlog.Status{IsLeader: isLeader, Term: uint64(term), CommitIndex: s.lastIndex(), Epoch: s.config.Start.Epoch, Ended: s.failure}
}

func (s *source) Entry(index uint64) (raftlog.Entry, error) {
	s.mutex.Lock()
	defer s.mutex.Unlock()
	firstIndex := s.lastIndex() + 1 - uint64(len(s.commands))
	if index < firstIndex {
		return raftlog.Entry{}, raftlog.ErrNeedsSnapshot
	}
	return raftlog.Entry{Data: s.digestAt(index).frame(s.commands[index-firstIndex])}, nil
}

func (s *source) Digest(index uint64) ([]byte, error) {
	if index < s.config.Start.Index {
		return nil, fmt.Errorf("%w: it ends at %d, before the checkpoint", raftlog.ErrDiverged, index)
	}
	s.mutex.Lock()
	defer s.mutex.Unlock()
	return s.digestAt(index).frame(nil), nil
}

func (s *source) NewestSnapshot() (raftlog.Snapshot, error) {
	s.mutex.Lock()
	defer s.mutex.Unlock()
	return raftlog.Snapshot{ID: fmt.Sprint(s.snapshotIndex), Index: s.snapshotIndex, Bytes: int64(len(s.snapshot))}, nil
}

func (s *source) OpenSnapshot(id string) (io.ReadCloser, error) {
	s.mutex.Lock()
	defer s.mutex.Unlock()
	if id != fmt.Sprint(s.snapshotIndex) {
		return nil, fmt.Errorf("novacron: a later snapshot has replaced the one at %s", id)
	}
	return io.NopCloser(bytes.NewReader(s.snapshot)), nil
}

func (s *source) TakeSnapshot() error {
	s.applying.Lock()
	defer s.applying.Unlock()
	return s.compact()
}
