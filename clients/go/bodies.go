package dwcp

// This file notices whether the body of a request or an answer still moves.

import (
	"context"
	"fmt"
	"io"
	"time"
)

const maxMissedLines = 3

// movingBody takes each piece of a transfer as a sign of life.
type movingBody struct {
	io.ReadCloser
	node *nodeState
}

func (b movingBody) Read(buffer []byte) (int, error) {
	count, err := b.ReadCloser.Read(buffer)
	if count > 0 {
		b.node.noteBytes()
	}
	return count, err
}

// streamBody is an answer that the caller reads. Only the time within Read counts as silence.
type streamBody struct {
	io.ReadCloser
	node   *nodeState
	ctx    context.Context
	cancel context.CancelCauseFunc
	watch  func() (stop func()) // cancels ctx if the node is silent
}

func (b streamBody) Read(buffer []byte) (int, error) {
	stop := b.watch()
	count, err := b.ReadCloser.Read(buffer)
	stop()
	if err != nil && err != io.EOF && context.Cause(b.ctx) == errSilent {
		b.node.leave(true)
		err = fmt.Errorf("dwcp: %s: %w", b.node.url, errSilent)
	}
	return count, err
}

func (b streamBody) Close() error {
	defer b.cancel(nil)
	return b.ReadCloser.Close()
}

// watchLines calls onSilent if several announced lines are missed before stop is called.
func watchLines(interval time.Duration, onSilent func()) (stop func()) {
	missed := 0
	return repeat(interval, interval, func() {
		if missed++; missed >= maxMissedLines {
			onSilent()
		}
	})
}
