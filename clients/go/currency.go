package dwcp

import (
	"sync/atomic"
	"time"
)

const driftDivisor = 1000 // the rates of two machines' clocks differ by less than one in this

// currency says until when the lines of one connection are current. Only until may be shared.
type currency struct {
	until   atomic.Pointer[time.Time]
	began   time.Time // the watch, by our clock
	elapsed time.Duration
}

func (c *currency) isConfirmed() bool { return !c.began.IsZero() }

// confirm counts a node's confirmation from when it was sent, because it may have waited in a buffer.
func (c *currency) confirm(elapsed, currentFor time.Duration) {
	began := time.Now().Add(-elapsed)
	if known := c.began.Add((elapsed - c.elapsed) / driftDivisor); c.isConfirmed() && known.Before(began) {
		began = known
	}
	c.began, c.elapsed = began, elapsed
	until := began.Add(elapsed + currentFor)
	c.until.Store(&until)
}

func (c *currency) isCurrent() bool {
	until := c.until.Load()
	return until != nil && time.Now().Before(*until)
}

func fromSeconds(seconds float64) time.Duration { return time.Duration(seconds * float64(time.Second)) }
