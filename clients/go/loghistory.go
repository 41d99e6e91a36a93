package dwcp

// This file applies the records of one epoch, as history.py and uploads.py in streams/service_logs do.

import "slices"

const (
	logUploadsMax    = 16
	logBatchBytesMax = 10_000_000
)

type logHistory struct {
	logIndex
	epoch, fencedBy LogEpoch
	position        int64 // of the next record
	isWhole         bool  // false until a takeover has written all that it inherits, or a replay has ended
	snapshot        *StoredSnapshot
	uploads         []*logUpload // unfinished, the oldest first

	// An empty snapshot may be a slip until a checkpoint names it. The basis is what to restore from:
	// the snapshot before it, if the entries lead from there.
	possibleSlip *logSeal
	basis        *StoredSnapshot

	// After a trim, a checkpoint gives the verdicts on the records up to its position.
	checkpoint         *logCheckpoint
	checkpointPosition int64
}

type logUpload struct {
	id, size int64
	offsets  []int64
	batch    []byte
}

func newLogHistory(begin logBegin) *logHistory {
	return &logHistory{logIndex: logIndex{floor: begin.floor, leaderTerm: begin.leaderTerm}, epoch: begin.epoch}
}

func (h *logHistory) fence(epoch LogEpoch) {
	if epoch.isAfter(h.epoch) && epoch.isAfter(h.fencedBy) {
		h.fencedBy = epoch
	}
}

func (h *logHistory) apply(record logRecord) (accepted Accepted, isValid bool) {
	isValid = record.body != nil
	switch body := record.body.(type) {
	case logFence:
		h.fence(LogEpoch(body))
	case logOptIn:
		if h.epoch.Epoch == 0 {
			h.epoch = LogEpoch(body)
		}
	case logCheckpoint:
		if h.isWhole && body.epoch == h.epoch && h.possibleSlip != nil && *h.possibleSlip == body.seal {
			h.possibleSlip = nil
			h.basis = h.snapshot
		}
	case logBatch, logPiece, logSeal, logOpen:
		if isValid = h.admits(record); isValid {
			accepted, isValid = h.store(record)
		}
	}
	h.position++
	if h.checkpoint != nil && h.position == h.checkpointPosition {
		h.isWhole = h.snapshot != nil && h.end() == h.checkpoint.end
		h.checkpoint = nil
	}
	return accepted, isValid
}

func (h *logHistory) admits(record logRecord) bool {
	switch {
	case h.fencedBy != LogEpoch{}:
		return false
	case h.epoch.Epoch == 0:
		batch, isBatch := record.body.(logBatch)
		return isBatch && !batch.isSparse
	case record.stamp == nil:
		return h.isWhole || h.checkpoint != nil
	}
	return record.stamp.epoch == h.epoch.Epoch
}

func (h *logHistory) store(record logRecord) (accepted Accepted, isValid bool) {
	switch body := record.body.(type) {
	case logBatch:
		return h.storeBatch(body)
	case logPiece:
		if isValid = h.addPiece(body, record.offset); !isValid || !body.isLast {
			return Accepted{}, isValid
		}
		in := logDecoder{avroReader{rest: h.finishUpload(body.upload).batch}}
		if batch := in.batch(true); in.isDone() {
			return h.storeBatch(batch)
		}
		return Accepted{}, false
	case logSeal:
		return h.storeSnapshot(body)
	case logOpen:
		h.isWhole = h.isWhole || h.checkpoint == nil && logPoint(body) == h.end()
	}
	return Accepted{}, true
}

func (h *logHistory) storeBatch(batch logBatch) (accepted Accepted, isValid bool) {
	if h.checkpoint == nil {
		return h.append(batch)
	}
	edgesPassed, _ := slices.BinarySearch(h.checkpoint.refused, h.position+1)
	if h.position < h.checkpoint.tailPosition || edgesPassed%2 == 1 {
		return Accepted{}, false
	}
	return h.replay(batch), true
}

func (h *logHistory) storeSnapshot(seal logSeal) (accepted Accepted, isValid bool) {
	chunks := h.finishUpload(seal.upload)
	if chunks == nil || chunks.size != seal.Bytes {
		return Accepted{}, false
	}
	before := h.floor
	isInheritedStart := h.snapshot == nil && before.hasTerm
	if h.checkpoint == nil {
		accepted.StartsOver, isValid = h.seal(int64(seal.Index), int64(seal.Term))
	} else {
		isValid = seal == h.checkpoint.seal
	}
	if isValid {
		h.snapshot = &StoredSnapshot{seal.LogSnapshot, chunks.offsets}
		h.possibleSlip = nil
		if seal.Bytes == 0 && !isInheritedStart && h.checkpoint == nil {
			h.possibleSlip = &seal
		}
		precedesAll := !before.hasTerm && before.index == h.floor.index
		if h.possibleSlip == nil || accepted.StartsOver || precedesAll {
			h.basis = h.snapshot
		}
		// A trim may delete the first pieces of those that began earlier.
		h.uploads = slices.DeleteFunc(h.uploads, func(other *logUpload) bool { return other.offsets[0] < chunks.offsets[0] })
	}
	return accepted, isValid
}

func (h *logHistory) addPiece(piece logPiece, offset int64) (isValid bool) {
	upload := h.findUpload(piece.upload)
	if upload == nil && piece.number == 0 {
		upload = &logUpload{id: piece.upload}
		if h.uploads = append(h.uploads, upload); len(h.uploads) > logUploadsMax {
			h.uploads = slices.Delete(h.uploads, 0, 1)
		}
	}
	if upload == nil || piece.number != int64(len(upload.offsets)) || !piece.isChunk && upload.size > logBatchBytesMax {
		return false
	}
	upload.size += piece.size
	upload.offsets = append(upload.offsets, offset)
	upload.batch = append(upload.batch, piece.data...)
	return true
}

func (h *logHistory) findUpload(id int64) *logUpload {
	for _, upload := range h.uploads {
		if upload.id == id {
			return upload
		}
	}
	return nil
}

func (h *logHistory) finishUpload(id int64) *logUpload {
	upload := h.findUpload(id)
	h.uploads = slices.DeleteFunc(h.uploads, func(other *logUpload) bool { return other == upload })
	return upload
}
