package dwcp

// Python's reader, which has the nodes' rules, and this one are both tested with the vectors of
// tests/harness/log_vectors.py.

import (
	"cmp"
	"errors"
	"fmt"
)

const defaultLogBufferBytes = 1 << 30

// ErrUnknownSchema means that a record, or an earlier one of its epoch, cannot be judged. A
// [LogReader] that is given the further records returns entries again after a forced takeover.
var ErrUnknownSchema = errors.New("unknown schema")

// LogReader turns the records of a service log's topic, or of its mirror topic, into the entries
// that the log accepted. Give it the committed records, from the topic's first one on. The zero
// value is ready to use. It keeps 24 bytes for each entry after the newest snapshot.
type LogReader struct {
	IgnoredRecords int // refused, or no record of a log at all

	// MaxBufferBytes bounds the entries of one topic that wait, after a trim or a takeover,
	// until their history is whole. It also bounds those that follow an empty snapshot until it is
	// replaced. The default is 1 GiB.
	MaxBufferBytes int

	topics     map[string]*logTopic
	history    *logHistory // whose entries the caller has
	emptyStart *logEmptyStart
}

// Accepted is what one record did to the log. If it did nothing, this is the zero value.
type Accepted struct {
	Entries []LogEntry // the log now ends with them; with failover their indexes may have gaps
	Dropped int        // entries that they overwrite: the tail from Entries[0].Index on

	// StartsOver happens only with failover: forget everything, load Snapshot if there is one,
	// and then add Entries.
	StartsOver bool
	Snapshot   *StoredSnapshot
}

// StoredSnapshot is in the topic of the record that returned it. Its bytes are the [SnapshotChunk]
// of the record at each offset.
type StoredSnapshot struct {
	LogSnapshot
	Offsets []int64
}

// SnapshotChunk returns the piece of a snapshot in a record.
func SnapshotChunk(value []byte) ([]byte, error) {
	record := decodeLogRecord(value, 0)
	if piece, _ := record.body.(logPiece); piece.isChunk {
		return piece.data, nil
	}
	return nil, errors.New("dwcp: the record is no chunk of a snapshot")
}

// Apply takes the next record; one that it has taken before does nothing. Stop at any error but
// [ErrUnknownSchema].
func (r *LogReader) Apply(value []byte, offset int64) (Accepted, error) {
	return r.ApplyFrom("", value, offset)
}

// ApplyFrom is [LogReader.Apply] for all topics of a log, in any order between the topics. After a
// takeover the log continues in another one, and the reader starts over with that history.
func (r *LogReader) ApplyFrom(topic string, value []byte, offset int64) (Accepted, error) {
	if r.topics == nil {
		r.topics = map[string]*logTopic{}
		r.history = &logHistory{}
	}
	if r.topics[topic] == nil {
		r.topics[topic] = newLogTopic()
	}
	source := r.topics[topic]
	var accepted Accepted
	var err error
	if offset >= source.nextOffset {
		accepted, err = r.take(topic, decodeLogRecord(value, offset))
	}
	if halt := source.halt; err == nil && halt != nil && offset >= halt.offset && !source.isBefore(r.history.epoch) {
		const remedy = "upgrade this module, or promote the log with Force"
		err = fmt.Errorf("dwcp: the record at offset %d has the %w %x: %s", halt.offset, ErrUnknownSchema, halt.body, remedy)
	}
	return accepted, err
}

func (r *LogReader) take(topic string, record logRecord) (Accepted, error) {
	source := r.topics[topic]
	if source.heldSize > r.maxBytes() {
		return Accepted{}, r.bufferFull()
	}
	mayHaveSlipped := r.history.possibleSlip != nil
	ignoredBefore := source.ignored
	accepted := source.apply(record)
	r.IgnoredRecords += source.ignored - ignoredBefore
	accepted, err := r.choose(topic, source.history, accepted)
	if err != nil || r.emptyStart == nil {
		return accepted, err
	}
	start, snapshot := r.emptyStart, r.history.snapshot
	switch {
	case snapshot.Bytes == 0:
		start.add(accepted.Entries, r.maxBytes())
		return accepted, nil
	case mayHaveSlipped, snapshot.Index == start.index:
		if snapshot.Index < start.forgottenIndex {
			return Accepted{}, r.bufferFull()
		}
		accepted = Accepted{Entries: entriesAbove(start.entries, snapshot.Index), StartsOver: true, Snapshot: snapshot}
	}
	r.emptyStart = nil
	return accepted, nil
}

func (r *LogReader) maxBytes() int { return cmp.Or(r.MaxBufferBytes, defaultLogBufferBytes) }

func (r *LogReader) bufferFull() error {
	return fmt.Errorf("dwcp: MaxBufferBytes = %d: raise it, or store a snapshot with Trim and start again", r.maxBytes())
}

// choose passes a change on if its history has the highest epoch.
func (r *LogReader) choose(topic string, history *logHistory, accepted Accepted) (Accepted, error) {
	switch {
	case history == r.history:
	case history.epoch.Epoch > 0 && !r.history.epoch.isAfter(history.epoch):
		isBeginning := r.history.isEmpty() && history.epoch.Epoch == 1 && history.basis == nil
		accepted = Accepted{Entries: accepted.Entries, StartsOver: !isBeginning}
	case history.epoch.Epoch > 0, history.isEmpty(), r.history.epoch.Epoch > 1:
		return Accepted{}, nil
	case r.history.epoch.Epoch > 0, !r.history.isEmpty():
		return Accepted{}, fmt.Errorf("dwcp: %s holds a second log: read it with a reader of its own", topic)
	}
	r.history = history
	if accepted.StartsOver {
		accepted.Snapshot = history.basis
		r.emptyStart = nil
		if history.basis != nil && history.basis.Bytes == 0 {
			r.emptyStart = &logEmptyStart{index: history.basis.Index}
		}
	}
	return accepted, nil
}

// SupersededBy returns a takeover whose history has not been read yet, or nil. With one, the last
// entries may be stranded.
func (r *LogReader) SupersededBy() (latest *LogEpoch) {
	for _, topic := range r.topics {
		if epoch := topic.history.fencedBy; epoch.Epoch > 0 && epoch.isAfter(*cmp.Or(latest, &r.history.epoch)) {
			latest = &epoch
		}
	}
	return latest
}
