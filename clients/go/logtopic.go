package dwcp

// This file reads one topic across trims and takeovers, as streams/service_logs/topic_reader.py does.

const bufferedItemBytes = 100 // of a record or an entry, without its data

type logTopic struct {
	history *logHistory // the newest that is whole
	logBuffer
	nextOffset     int64
	replayedOffset int64 // of the last checkpoint that was tried
	ignored        int
}

// logBuffer is what has been read of a history that is not whole yet.
type logBuffer struct {
	latest   *logHistory // what the next record belongs to; nil while records before gapEnd are missing
	entries  []LogEntry
	gapEnd   logStamp
	records  []logRecord // from gapEnd on
	heldSize int
	halt     *logRecord // of an unknown schema; no later record of its epoch can be judged
}

func newLogTopic() *logTopic {
	history := &logHistory{isWhole: true}
	return &logTopic{history: history, logBuffer: logBuffer{latest: history}}
}

// stamp is the true one of the next record.
func (t *logTopic) stamp() logStamp {
	if t.latest == nil {
		return logStamp{t.gapEnd.epoch, t.gapEnd.position + int64(len(t.records))}
	}
	return logStamp{t.latest.epoch.Epoch, t.latest.position}
}

// apply returns what a record did to the whole history. Of a new one, it returns all entries.
func (t *logTopic) apply(record logRecord) Accepted {
	if piece, _ := record.body.(logPiece); piece.isChunk {
		piece.data = nil // it stays in Kafka
		record.body = piece
	}
	t.nextOffset = record.offset + 1
	accepted := t.take(record)
	if t.latest != t.history {
		return Accepted{}
	}
	accepted.Entries = t.entries
	t.logBuffer = logBuffer{latest: t.history, halt: t.halt}
	return accepted
}

func (t *logTopic) take(record logRecord) Accepted {
	if _, isUnknown := record.body.(logUnknown); isUnknown && t.halt == nil {
		t.halt = &record
	}
	isOfLaterEpoch := record.stamp != nil && record.stamp.epoch > t.stamp().epoch
	if begin, isBegin := record.body.(logBegin); isBegin && begin.epoch.Epoch > t.stamp().epoch {
		t.history.fence(begin.epoch)
		t.logBuffer = logBuffer{latest: newLogHistory(begin)}
	} else if t.halt != nil && !isOfLaterEpoch {
		if fence, isFence := record.body.(logFence); isFence && t.latest != nil {
			t.latest.fence(LogEpoch(fence))
		}
		return Accepted{}
	} else if record.stamp != nil && record.stamp.isAfter(t.stamp()) {
		t.logBuffer = logBuffer{gapEnd: *record.stamp}
	}
	t.heldSize += record.size()
	if t.latest == nil {
		t.seekCheckpoint(record)
		return Accepted{}
	}
	wasReplaying := t.latest.checkpoint != nil
	accepted, isValid := t.latest.apply(record)
	if !isValid && !wasReplaying {
		t.ignored++
	}
	t.entries = append(t.entries[:max(0, len(t.entries)-accepted.Dropped)], accepted.Entries...)
	if accepted.StartsOver {
		t.entries = nil
	} else if basis := t.latest.basis; basis != nil {
		t.entries = entriesAbove(t.entries, basis.Index)
	}
	if t.latest.isWhole {
		t.history = t.latest
	} else if wasReplaying && t.latest.checkpoint == nil { // the records do not fit it
		t.logBuffer = logBuffer{gapEnd: t.stamp()}
	}
	return accepted
}

func (t *logTopic) seekCheckpoint(record logRecord) {
	t.records = append(t.records, record)
	checkpoint, isCheckpoint := record.body.(logCheckpoint)
	if !isCheckpoint || record.offset <= t.replayedOffset || record.stamp.epoch != t.gapEnd.epoch {
		return
	}
	if checkpoint.cutPosition < t.gapEnd.position || checkpoint.cutPosition >= record.stamp.position {
		return
	}
	records := t.records[checkpoint.cutPosition-t.gapEnd.position:]
	t.replayedOffset = record.offset
	t.logBuffer = logBuffer{latest: newLogHistory(checkpoint.logBegin)}
	t.latest.position = checkpoint.cutPosition
	t.latest.checkpoint = &checkpoint
	t.latest.checkpointPosition = record.stamp.position
	for _, earlier := range records {
		t.take(earlier)
	}
}

// isBefore reports whether the epoch at the topic's end is an earlier one.
func (t *logTopic) isBefore(epoch LogEpoch) bool {
	return epoch.Epoch > t.stamp().epoch || t.latest != nil && epoch.isAfter(t.latest.epoch)
}

func (r logRecord) size() int {
	piece, _ := r.body.(logPiece)
	batch, _ := r.body.(logBatch)
	size := bufferedItemBytes + len(piece.data)
	for _, entry := range batch.entries {
		size += bufferedItemBytes + len(entry.Data)
	}
	return size
}
