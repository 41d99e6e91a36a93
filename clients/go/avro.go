package dwcp

import (
	"bytes"
	"encoding/binary"
	"encoding/json"
	"math"
	"strconv"
)

// This file writes schemas/avro/history/StateChange.2.avsc, which never changes. The vectors in
// testdata keep it equal to what Python's Avro libraries write.

// Avro's single-object marker and the schema's fingerprint.
const eventHeader = "\xc3\x01\xac\x15\xf7\xd8\xdf\xdf\x1a\x03"

// Symbols of dwcp.Operation.
const (
	opPut = iota
	opPatch
	opDelete
)

// Symbols of dwcp.FieldOperation.
const (
	fieldSet = iota
	fieldRemove
	fieldAdd
	fieldInsert
)

// Branches of a field's value.
const (
	valueNull = iota
	valueLong
	valueDouble
	valueString
	valueBoolean
	valueJSON
)

type event struct {
	entity, entityType string
	operation          int64
	document           json.RawMessage
	deltas             []delta
	stamp              int64 // the hybrid timestamp; with 0 the broker's clock counts, so ours may be wrong
}

type delta struct {
	path      string
	operation int64
	value     json.RawMessage
}

type avro []byte

func (a avro) long(n int64) avro  { return binary.AppendVarint(a, n) }
func (a avro) text(s string) avro { return append(a.long(int64(len(s))), s...) }
func (a avro) null() avro         { return a.long(0) }
func (a avro) endArray() avro     { return a.long(0) }

func (e event) encode(changeID, region string) []byte {
	if e.stamp != 0 {
		changeID += timedSuffix
	}
	out := avro(eventHeader).text(changeID).text(e.entity).text(e.entityType).text("default").long(e.operation)
	if e.document == nil {
		out = out.null()
	} else {
		out = out.long(1).text(string(e.document))
	}
	if len(e.deltas) > 0 {
		out = out.long(int64(len(e.deltas)))
	}
	for _, d := range e.deltas {
		out = out.text(d.path).long(d.operation).value(d.value)
	}
	out = out.endArray().null() // base_version
	if e.stamp == 0 {
		out = out.null()
	} else {
		out = out.long(1).long(e.stamp)
	}
	return out.text(region).
		null().    // trace_id
		endArray() // seen
}

func (a avro) value(text json.RawMessage) avro {
	switch text[0] {
	case 'n':
		return a.long(valueNull)
	case 'f':
		return append(a.long(valueBoolean), 0)
	case 't':
		return append(a.long(valueBoolean), 1)
	case '"':
		var s string
		if json.Unmarshal(text, &s) == nil {
			return a.long(valueString).text(s)
		}
	}
	if n, err := strconv.ParseInt(string(text), 10, 64); err == nil {
		return a.long(valueLong).long(n)
	}
	if f, err := strconv.ParseFloat(string(text), 64); err == nil && bytes.ContainsAny(text, ".eE") {
		return binary.LittleEndian.AppendUint64(a.long(valueDouble), math.Float64bits(f))
	}
	return a.long(valueJSON).text(string(text))
}
