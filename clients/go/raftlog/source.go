package raftlog

import (
	"errors"
	"io"

	"example.com/dwcp"
)

const (
	maxBatchEntries = 5_000
	maxBatchBytes   = 2 << 20
	maxEntryBytes   = 9_900_000 // an append takes 10,000,000 with its framing
)

// ErrNeedsSnapshot is what a [Source] returns for an entry that it no longer has.
var ErrNeedsSnapshot = errors.New("raftlog: only a snapshot can carry this entry")

// Source is one server of a Raft cluster. Its methods are called concurrently.
type Source interface {
	Status() Status
	// Entry takes an index from 1 to CommitIndex. All servers must give the same result.
	Entry(index uint64) (Entry, error)
}

// Status is what a server knows now.
type Status struct {
	IsLeader    bool
	Term        uint64 // the current one; 0 until the server has joined a cluster
	CommitIndex uint64 // the applied index serves too
	LastIndex   uint64 // including entries that are not committed; needed only if entries have terms
	Epoch       uint64 // of the takeover from which this cluster was restored, if any
	Ended       error  // why the server has stopped for good, if it has
}

// Entry is a committed entry.
type Entry struct {
	Term       uint64 // in which it was written, or 0 in all entries if Raft does not tell
	Data       []byte // see [Canonical] for a command that is not bytes
	IsInternal bool   // Raft's own, such as a change of members, which is not shipped
	IsPartial  bool   // the command is more than Data, so a snapshot is shipped in its place
}

// Without terms, all entries share one, so that none can overwrite another.
func (e Entry) storedTerm() uint64 { return max(1, e.Term) }

// Snapshots is for a [Source] that compacts. They trim the log, and replace entries that are gone.
type Snapshots interface {
	// NewestSnapshot has the index 0 if there is none.
	NewestSnapshot() (Snapshot, error)
	OpenSnapshot(id string) (io.ReadCloser, error)
	TakeSnapshot() error
}

// Digests is for a [Source] whose entries have no terms. It lets a new leader recognise its cluster's
// log without reading all of it. Such a source needs it for [Snapshots], which leave nothing to read.
type Digests interface {
	// Digest returns a hash of all commands up to a committed index, even if that entry is gone.
	// The entry's Data must begin with these bytes, and so must a snapshot at that index.
	Digest(index uint64) ([]byte, error)
}

// Snapshot describes the state after an entry.
type Snapshot struct {
	ID          string
	Index, Term uint64 // as in that [Entry]
	Bytes       int64
}

// commands returns the next batch, and the index up to which it has looked.
func commands(source Source, after, committed uint64) (batch []dwcp.LogEntry, through uint64, err error) {
	size := 0
	for through = after; through < committed && len(batch) < maxBatchEntries; through++ {
		entry, err := source.Entry(through + 1)
		if err == nil && entry.IsInternal {
			continue
		}
		if len(entry.Data) > maxEntryBytes || entry.IsPartial {
			err = ErrNeedsSnapshot
		}
		size += len(entry.Data)
		if len(batch) > 0 && (err != nil || size > maxBatchBytes) {
			break
		}
		if err != nil {
			return nil, through, err
		}
		batch = append(batch, dwcp.LogEntry{Term: entry.storedTerm(), Index: through + 1, Data: entry.Data})
	}
	return batch, through, nil
}
