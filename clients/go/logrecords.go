package dwcp

// This file decodes the records of a service log, as streams/service_logs/records.py does.

import "hash/crc32"

// Avro's single-object marker, and the fingerprints of schemas in schemas/avro/history.
const (
	logHeader       = "\xc3\x01\x4a\xfd\x28\x25\xb6\xa2\x32\x5f" // ServiceLogBatch.1
	sparseLogHeader = "\xc3\x01\xb0\x0c\x79\x18\xed\x05\xd2\x6a" // ServiceLogSparseBatch.1
	logRecordHeader = "\xc3\x01\x86\x36\xdc\x7a\xb3\xc5\xdf\xa2" // ServiceLogRecord.1
)

type logRecord struct {
	body   any       // one of the types below; nil if the record is unreadable
	stamp  *logStamp // stock producers write none
	offset int64
}

type (
	logBatch struct {
		leaderTerm int64
		previous   logPoint
		entries    []LogEntry
		isSparse   bool
	}
	logPiece struct {
		upload, number, size int64
		isChunk, isLast      bool // a chunk is of a snapshot, any other piece of a batch
		data                 []byte
	}
	logSeal struct {
		upload int64
		LogSnapshot
	}
	logOptIn LogEpoch
	logBegin struct {
		epoch      LogEpoch
		floor      logPoint
		leaderTerm int64
	}
	logOpen       logPoint
	logFence      LogEpoch
	logCheckpoint struct {
		logBegin
		seal                      logSeal
		end                       logPoint
		cutPosition, tailPosition int64
		refused                   []int64 // the edges of runs of positions
	}
	logMark    struct{}
	logUnknown string // the fingerprint of a schema that this release lacks
)

// logStamp says how many records of an epoch the writer had read.
type logStamp struct {
	epoch    uint64
	position int64
}

func (s logStamp) isAfter(other logStamp) bool {
	return s.epoch > other.epoch || s.epoch == other.epoch && s.position > other.position
}

func (e LogEpoch) isAfter(other LogEpoch) bool {
	return e.Epoch > other.Epoch || e.Epoch == other.Epoch && e.Origin > other.Origin
}

func decodeLogRecord(value []byte, offset int64) logRecord {
	record := logRecord{offset: offset}
	in := logDecoder{avroReader{rest: value}}
	switch header := string(in.fixed(int64(len(logHeader)))); {
	case header == logHeader, header == sparseLogHeader:
		record.body = in.batch(header == sparseLogHeader)
	case header == logRecordHeader:
		record.stamp = &logStamp{uint64(max(0, in.long())), in.long()}
		record.body = in.body()
	case header != "" && header[:2] == logHeader[:2]:
		record.body = logUnknown(header[2:])
		return record
	}
	if !in.isDone() {
		return logRecord{offset: offset}
	}
	return record
}

type logDecoder struct{ avroReader }

func (in *logDecoder) isDone() bool { return !in.isBroken && len(in.rest) == 0 }

// body returns the first field of a ServiceLogRecord that is set.
func (in *logDecoder) body() any {
	var bodies []any
	for _, field := range []func() any{
		func() any { return in.batch(true) },
		in.part,
		in.chunk,
		func() any { return in.seal() },
		func() any { return logOptIn(in.epoch()) },
		in.begin,
		func() any { return logOpen(in.point()) },
		func() any { return logFence(in.epoch()) },
		in.checkpoint,
	} {
		if in.isPresent() {
			bodies = append(bodies, field())
		}
	}
	return append(bodies, logMark{})[0]
}

// batch breaks the decoder unless the batch could be part of some log.
func (in *logDecoder) batch(isSparse bool) logBatch {
	in.text() // the log's name
	batch := logBatch{leaderTerm: in.long(), isSparse: isSparse}
	allowsGaps := isSparse && in.isPresent()
	if allowsGaps {
		batch.previous.index = in.long()
	}
	in.optionalTerm(&batch.previous)
	var last logPoint
	for range in.items {
		entry := logPoint{term: in.long(), index: in.long()}
		if len(batch.entries) > 0 {
			in.require(entry.index > last.index && entry.term >= last.term)
			in.require(allowsGaps || entry.index == last.index+1)
		} else if allowsGaps {
			in.require(entry.index > batch.previous.index)
		} else {
			batch.previous.index = entry.index - 1
		}
		last = entry
		batch.entries = append(batch.entries, LogEntry{uint64(entry.term), uint64(entry.index), in.bytes()})
	}
	in.require(len(batch.entries) > 0 && batch.leaderTerm >= last.term)
	return batch
}

func (in *logDecoder) part() any {
	part := logPiece{upload: in.long(), number: in.long(), isLast: in.boolean(), data: in.bytes()}
	part.size = int64(len(part.data))
	return part
}

func (in *logDecoder) chunk() any {
	chunk := logPiece{upload: in.long(), number: in.long(), size: in.long(), isChunk: true}
	checksum := in.long()
	chunk.data = in.bytes()
	if chunk.size != int64(len(chunk.data)) || checksum != int64(crc32.ChecksumIEEE(chunk.data)) {
		return nil
	}
	return chunk
}

func (in *logDecoder) seal() logSeal {
	return logSeal{in.long(), LogSnapshot{Index: uint64(in.long()), Term: uint64(in.long()), Bytes: in.long(), SHA256: in.text()}}
}

func (in *logDecoder) checkpoint() any {
	var checkpoint logCheckpoint
	checkpoint.epoch = in.lineage()
	checkpoint.seal = in.seal()
	checkpoint.floor = in.point()
	checkpoint.end = in.point()
	checkpoint.leaderTerm = in.long()
	checkpoint.cutPosition = in.long()
	checkpoint.tailPosition = in.long()
	for range in.items {
		checkpoint.refused = append(checkpoint.refused, in.long())
	}
	in.boolean() // trims
	in.skipOverwrites()
	return checkpoint
}

func (in *logDecoder) begin() any {
	begin := logBegin{in.lineage(), in.point(), in.long()}
	in.skipOverwrites()
	return begin
}

func (in *logDecoder) skipOverwrites() {
	for range in.items {
		in.long()
		in.long()
		in.long()
	}
}

func (in *logDecoder) epoch() LogEpoch { return LogEpoch{uint64(max(0, in.long())), in.text()} }

// lineage skips the ancestors and the discarded epochs.
func (in *logDecoder) lineage() LogEpoch {
	epoch := in.epoch()
	for range in.items {
		in.epoch()
		in.long()
		in.long()
	}
	for range in.items {
		in.epoch()
	}
	return epoch
}

func (in *logDecoder) point() logPoint {
	point := logPoint{index: in.long()}
	in.optionalTerm(&point)
	in.require(len(in.bytes()) == 8) // checking the checksum would need XXH3, and so another module
	return point
}

func (in *logDecoder) optionalTerm(point *logPoint) {
	if point.hasTerm = in.isPresent(); point.hasTerm {
		point.term = in.long()
	}
}
