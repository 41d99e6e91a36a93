package dwcp

import (
	"bytes"
	"encoding/binary"
	"unicode/utf8"
)

// avroReader reads zero values once it is broken.
type avroReader struct {
	rest     []byte
	isBroken bool
}

func (a *avroReader) long() int64 {
	n, size := binary.Varint(a.rest)
	if size <= 0 {
		*a = avroReader{isBroken: true}
		return 0
	}
	a.rest = a.rest[size:]
	return n
}

func (a *avroReader) bytes() []byte { return a.fixed(a.long()) }

func (a *avroReader) fixed(size int64) []byte {
	if size < 0 || size > int64(len(a.rest)) {
		*a = avroReader{isBroken: true}
		return nil
	}
	data := bytes.Clone(a.rest[:size])
	a.rest = a.rest[size:]
	return data
}

func (a *avroReader) require(holds bool) {
	if !holds {
		*a = avroReader{isBroken: true}
	}
}

func (a *avroReader) text() string {
	data := a.bytes()
	a.require(utf8.Valid(data))
	return string(data)
}

func (a *avroReader) boolean() bool { return string(a.fixed(1)) != "\x00" }

// isPresent reads the branch of a union with null.
func (a *avroReader) isPresent() bool {
	branch := a.long()
	a.require(branch == 0 || branch == 1)
	return branch == 1
}

// items yields once for each item of an array, which the caller reads.
func (a *avroReader) items(yield func() bool) {
	for count := a.blockCount(); count > 0; count = a.blockCount() {
		for ; count > 0 && !a.isBroken; count-- {
			if !yield() {
				return
			}
		}
	}
}

func (a *avroReader) blockCount() int64 {
	count := a.long()
	if count < 0 { // the block's size in bytes follows
		a.long()
		return -count
	}
	return count
}
