package raftlog

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"math/big"
	"strconv"
	"unicode/utf8"
)

// ErrInexact means that a server which decodes a command into a map gets another value than was sent.
var ErrInexact = errors.New("raftlog: JSON changes this command")

// Canonical gives a command the same bytes on every server of a Raft that sends commands as JSON:
// where it is still a struct, and where it was decoded into a map. The bytes are JSON with sorted keys.
//
// Such a map rounds integers above 2^53 and replaces invalid UTF-8. Canonical then returns
// [ErrInexact], so call it before you submit a command. If Raft has committed the command already,
// ship the bytes that come with this error: they are what its other servers hold.
func Canonical(command any) ([]byte, error) {
	sent, err := json.Marshal(command)
	if err != nil {
		return nil, err
	}
	var received any
	if err := json.Unmarshal(sent, &received); err != nil {
		return nil, err
	}
	canonical, err := json.Marshal(received)
	if err != nil {
		return nil, err
	}
	return canonical, errors.Join(checkText(sent), checkNumbers(sent))
}

// Marshal writes an invalid byte as the escape of U+FFFD, and a true U+FFFD as itself.
func checkText(sent []byte) error {
	withoutBackslashes := bytes.ReplaceAll(sent, []byte(`\\`), nil)
	if !utf8.Valid(sent) || bytes.Contains(withoutBackslashes, []byte(`\ufffd`)) {
		return fmt.Errorf("%w: a string is not UTF-8: make its field a []byte", ErrInexact)
	}
	return nil
}

func checkNumbers(sent []byte) error {
	decoder := json.NewDecoder(bytes.NewReader(sent))
	decoder.UseNumber()
	for token, end := decoder.Token(); end == nil; token, end = decoder.Token() {
		if number, isNumber := token.(json.Number); isNumber && !survivesFloat(number) {
			return fmt.Errorf("%w: %.40s would be rounded: tag its field `json:\",string\"`", ErrInexact, number)
		}
	}
	return nil
}

func survivesFloat(number json.Number) bool {
	float, _ := number.Float64() // Unmarshal has accepted it
	received, _ := new(big.Rat).SetString(strconv.FormatFloat(float, 'e', -1, 64))
	sent, isParsed := new(big.Rat).SetString(number.String())
	return isParsed && sent.Cmp(received) == 0
}
