package dwcp

// This file decides which entries a log accepts, as streams/service_logs/index.py does.

import (
	"hash/maphash"
	"slices"
	"sort"
)

const logEntriesMax = 10_000_000

var entrySeed = maphash.MakeSeed()

type logPoint struct {
	index, term int64
	hasTerm     bool
}

type heldEntry struct {
	index, term int64
	dataHash    uint64
}

func summarize(entry LogEntry) heldEntry {
	return heldEntry{int64(entry.Index), int64(entry.Term), maphash.Bytes(entrySeed, entry.Data)}
}

// logIndex holds the entries above the floor. A floor with a term is a snapshot's.
type logIndex struct {
	floor      logPoint
	leaderTerm int64
	held       []heldEntry
}

func (l *logIndex) isEmpty() bool { return len(l.held) == 0 && !l.floor.hasTerm }

func (l *logIndex) isSealed(index int64) bool { return l.floor.hasTerm && index <= l.floor.index }

func (l *logIndex) countBelow(index int64) int {
	return sort.Search(len(l.held), func(place int) bool { return l.held[place].index >= index })
}

func (l *logIndex) pointBefore(place int) logPoint {
	if place == 0 {
		return l.floor
	}
	return logPoint{l.held[place-1].index, l.held[place-1].term, true}
}

func (l *logIndex) end() logPoint { return l.pointBefore(len(l.held)) }

func (l *logIndex) holds(entry heldEntry) bool {
	if l.isSealed(entry.index) {
		return entry.term <= l.floor.term
	}
	place := l.countBelow(entry.index)
	return place < len(l.held) && l.held[place] == entry
}

// lacking returns a batch from the first entry on that the log does not hold.
func (l *logIndex) lacking(batch logBatch) logBatch {
	for len(batch.entries) > 0 && l.holds(summarize(batch.entries[0])) {
		batch.previous = logPoint{index: int64(batch.entries[0].Index)}
		batch.entries = batch.entries[1:]
	}
	return batch
}

func (l *logIndex) append(batch logBatch) (accepted Accepted, isValid bool) {
	switch batch = l.lacking(batch); {
	case len(batch.entries) == 0:
		return Accepted{}, true
	case l.isEmpty():
		l.floor = logPoint{index: batch.previous.index}
	case l.refuses(batch):
		return Accepted{}, false
	}
	l.leaderTerm = batch.leaderTerm
	return l.write(batch.entries), true
}

// replay adds a batch that is known to have been accepted.
func (l *logIndex) replay(batch logBatch) Accepted {
	batch.entries = batch.entries[countEntriesBelow(batch.entries, l.floor.index+1):]
	return l.write(l.lacking(batch).entries)
}

func (l *logIndex) write(entries []LogEntry) Accepted {
	if len(entries) == 0 {
		return Accepted{}
	}
	kept := l.countBelow(int64(entries[0].Index))
	accepted := Accepted{Entries: entries, Dropped: len(l.held) - kept}
	l.held = l.held[:kept]
	for _, entry := range entries {
		l.held = append(l.held, summarize(entry))
	}
	return accepted
}

// refuses judges a batch whose first entry the log lacks.
func (l *logIndex) refuses(batch logBatch) bool {
	first := summarize(batch.entries[0])
	place := l.countBelow(first.index)
	if place < len(l.held) {
		stored := l.held[place]
		if stored.index != first.index || stored.term == first.term || stored.term == batch.leaderTerm {
			return true
		}
	}
	switch before := l.pointBefore(place); {
	case batch.leaderTerm < l.leaderTerm, l.isSealed(first.index), place+len(batch.entries) > logEntriesMax:
		return true
	case before.hasTerm && before.term > first.term:
		return true
	case batch.previous.index == before.index:
		return before.hasTerm && batch.previous.hasTerm && batch.previous.term != before.term
	}
	return place > 0 || !l.isSealed(batch.previous.index)
}

// seal applies a snapshot, which either continues the entries or replaces all of them.
func (l *logIndex) seal(index, term int64) (replaces, isValid bool) {
	switch end := l.end(); {
	case l.isEmpty(), index > end.index && term >= end.term:
		replaces = true
	case index > end.index, index < l.floor.index:
		return false, false
	case !l.mayHaveTerm(index, term):
		if l.isSealed(index) || term <= end.term || term < l.leaderTerm {
			return false, false
		}
		replaces = true
	}
	if replaces {
		l.held = nil
	}
	l.held = slices.Clone(l.held[l.countUpTo(index):])
	l.floor = logPoint{index, term, true}
	l.leaderTerm = max(l.leaderTerm, term)
	return replaces, true
}

func (l *logIndex) countUpTo(index int64) int {
	return sort.Search(len(l.held), func(place int) bool { return l.held[place].index > index })
}

func (l *logIndex) mayHaveTerm(index, term int64) bool {
	place := l.countUpTo(index)
	before := l.pointBefore(place)
	if before.index == index && before.hasTerm {
		return term == before.term
	}
	return before.term <= term && term <= l.held[place].term
}

func countEntriesBelow(entries []LogEntry, index int64) int {
	return sort.Search(len(entries), func(place int) bool { return int64(entries[place].Index) >= index })
}

func entriesAbove(entries []LogEntry, index uint64) []LogEntry {
	return entries[sort.Search(len(entries), func(place int) bool { return entries[place].Index > index }):]
}
