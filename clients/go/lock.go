package dwcp

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"math/rand/v2"
	"net/http"
	"strings"
	"time"
)

const (
	defaultLease = 30 * time.Second
	lockHold     = 5 * time.Second // how long a node may keep a waiter's request
	leaveTimeout = time.Second
	leaveGrace   = 100 * time.Millisecond // of that time, how much a caller waits past its deadline

	keyOutage          = 17500 * time.Millisecond // keys can be away for 17 s while Kafka replaces a broker
	minRenewalInterval = 2500 * time.Millisecond
	busyFactor         = 3 // of a renewal's duration: holders ask a busy node less often
)

// ErrLockLost is the cause of a [Lock]'s context when its lease could not be renewed.
var ErrLockLost = errors.New("dwcp: the lock is lost")

// LockOptions are all optional.
type LockOptions struct {
	Holder string        // what [Keys.Leader] shows
	TTL    time.Duration // how long others wait for a silent holder; default 30 s
}

// Lock is a held lock, which renews itself until Unlock. It excludes holders in its own region only.
type Lock struct {
	// Fence is greater than that of every earlier holder. A paused holder may not know that it
	// has lost the lock, so the guarded resource should refuse lower ones.
	Fence int64

	keys *Keys
	key  string
	ttl  time.Duration
	ctx  context.Context
	end  context.CancelCauseFunc
}

// Leader is the holder of a lock. Fence is 0 if there is none.
type Leader struct {
	Holder string
	Fence  int64
}

func lockKey(name string) string {
	if strings.Contains(name, "/") {
		return name
	}
	return "locks/" + name
}

// Leader returns who holds a lock now.
func (k *Keys) Leader(ctx context.Context, name string) (Leader, error) {
	held, err := k.Get(ctx, lockKey(name))
	leader := Leader{Fence: held.Version}
	if err == nil && json.Unmarshal(held.Value, &leader.Holder) != nil {
		leader.Holder = string(held.Value)
	}
	return leader, err
}

// Lock waits for a lock, behind those who came earlier. To elect a leader, let every candidate call
// it. ctx bounds only the wait. At its deadline the error names the holder, if that can be read.
func (k *Keys) Lock(ctx context.Context, name string, options LockOptions) (*Lock, error) {
	key, began := lockKey(name), time.Now()
	lock, err := k.await(ctx, key, options)
	deadline, hasDeadline := ctx.Deadline()
	if !hasDeadline || ctx.Err() == nil || !errors.Is(err, context.DeadlineExceeded) {
		return lock, err
	}
	grace, cancel := context.WithDeadline(context.WithoutCancel(ctx), deadline.Add(leaveGrace))
	defer cancel()
	waited := max(deadline.Sub(began), 0).Round(10 * time.Millisecond)
	if holder := k.holderOf(grace, key); holder != "" {
		return nil, fmt.Errorf("%w: gave up after %v, as it is held by %.200q", err, waited, holder)
	}
	return nil, fmt.Errorf("%w: gave up after %v", err, waited)
}

// holderOf reads a lock's holder for a message. It is empty if that is not known.
func (k *Keys) holderOf(ctx context.Context, key string) string {
	if k.isReadRefused.Load() {
		return ""
	}
	leader, err := k.Leader(ctx, key)
	if Reason(err) == "Forbidden" || Reason(err) == "Unauthorized" {
		k.isReadRefused.Store(true)
	}
	return leader.Holder
}

func (k *Keys) await(ctx context.Context, key string, options LockOptions) (*Lock, error) {
	place := newWaiter()
	for {
		asked := time.Now()
		lock, _, err := k.take(ctx, key, options, place)
		if Reason(err) != "Conflict" {
			return lock, err
		}
		pause := maxPause - time.Since(asked) // none if the node has held the request
		if err := sleep(ctx, pause); err != nil {
			return nil, fmt.Errorf("dwcp: waiting for %s: %w", key, err)
		}
	}
}

// TryLock is Lock without the wait. If the lock is held, or is a waiter's turn, the error's [Reason]
// is Conflict.
func (k *Keys) TryLock(ctx context.Context, name string, options LockOptions) (*Lock, error) {
	place := newWaiter()
	place.isLeaving = true
	key := lockKey(name)
	lock, version, err := k.take(ctx, key, options, place)
	var refusal *Error
	if errors.As(err, &refusal) && refusal.Reason == "Conflict" {
		refusal.Message = key + " " + k.obstacle(ctx, key, version)
	}
	return lock, err
}

// obstacle says why a lock of this version was refused.
func (k *Keys) obstacle(ctx context.Context, key string, version int64) string {
	if version == 0 {
		return "goes to an earlier waiter"
	}
	ctx, cancel := context.WithTimeout(ctx, leaveTimeout)
	defer cancel()
	if holder := k.holderOf(ctx, key); holder != "" {
		return fmt.Sprintf("is held by %.200q", holder)
	}
	return "is held by another client"
}

// A waiter is a place in a lock's queue. With its ticket it gets that place from any leader.
type waiter struct {
	Ticket    int64
	name      string
	isLeaving bool // its next request is the last, and does not wait
}

func newWaiter() *waiter { return &waiter{name: fmt.Sprintf("%016x", rand.Uint64())} }

// askInTurn sends the write that takes a lock. The node holds it until the waiter's turn, or a while.
func (k *Keys) askInTurn(ctx context.Context, key string, command object, place *waiter) (KeyValue, error) {
	r := keyRequest(key, command, keyTimeout)
	r.path += fmt.Sprintf("?waiter=%s&ticket=%d", place.name, place.Ticket)
	last := r
	last.path += "&wait_s=0"
	if place.isLeaving {
		return k.send(ctx, key, last)
	}
	hold := lockHold
	if limit := cmp.Or(k.client.HTTP, http.DefaultClient).Timeout; limit > 0 {
		hold = min(hold, limit/2)
	}
	r.header, r.timeout = http.Header{"Prefer": {fmt.Sprintf("wait=%d", hold/time.Second)}}, hold+keyTimeout
	r.quiet = lockHold + tick // so that standbys send no probes while all is well
	taken, err := k.send(ctx, key, r)
	var refusal *Error
	if errors.As(err, &refusal) && refusal.Reason == "Conflict" {
		place.Ticket = 0
		_ = json.Unmarshal(refusal.body, place) // it has been decoded before
	} else if errors.Is(err, ErrOutcomeUnknown) && ctx.Err() != nil && k.leaveQueue(ctx, key, last) {
		err = fmt.Errorf("dwcp: waiting for %s: %w", key, ctx.Err())
	}
	return taken, err
}

// leaveQueue repeats a cancelled request without a wait, to learn whether it has taken the lock.
// It reports whether the lock is known not to be ours; otherwise a lease may have to run out.
func (k *Keys) leaveQueue(ctx context.Context, key string, last request) bool {
	hasLeft := make(chan bool, 1)
	go func() {
		ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), leaveTimeout)
		defer cancel()
		taken, err := k.send(ctx, key, last)
		if err == nil {
			_, err = k.CompareAndSwap(ctx, key, taken.Version, nil, 0)
		}
		hasLeft <- err == nil || Reason(err) == "Conflict"
	}()
	var overdue <-chan time.Time
	if deadline, ok := ctx.Deadline(); ok {
		overdue = time.After(time.Until(deadline) + leaveGrace)
	}
	select {
	case isKnown := <-hasLeft:
		return isKnown
	case <-overdue:
		return false
	}
}

func (k *Keys) take(ctx context.Context, key string, options LockOptions, place *waiter) (*Lock, int64, error) {
	ttl, leaseStart := cmp.Or(options.TTL, defaultLease), time.Now()
	if ttl < time.Second {
		return nil, 0, fmt.Errorf("dwcp: LockOptions.TTL = %v: give at least a second", ttl)
	}
	command := object{"value": options.Holder, "expected": 0, "ttl_ms": milliseconds(ttl)}
	taken, err := k.inSession(ctx, key, command, func() (KeyValue, error) { return k.askInTurn(ctx, key, command, place) })
	for err == nil && time.Since(leaseStart) > ttl/3 { // a late answer: the lease may be over
		if leaseStart, err = k.renew(ctx, key, taken.Version, ttl); err != nil {
			go k.releaseLater(ctx, key, taken.Version)
		}
	}
	if err != nil {
		return nil, taken.Version, err
	}
	lock := &Lock{Fence: taken.Version, keys: k, key: key, ttl: ttl}
	lock.ctx, lock.end = context.WithCancelCause(context.WithoutCancel(ctx))
	go func() { lock.end(fmt.Errorf("%w: %w", ErrLockLost, lock.renew(leaseStart))) }()
	return lock, taken.Version, nil
}

// renew counts a lease from before its request, so it ends here before it ends at the node.
func (l *Lock) renew(leaseStart time.Time) error {
	for took := time.Duration(0); ; took = time.Since(leaseStart) {
		if err := sleep(l.ctx, time.Until(leaseStart.Add(renewalInterval(l.ttl, took)))); err != nil {
			return err
		}
		ctx, cancel := context.WithDeadline(l.ctx, leaseStart.Add(l.ttl/3*2))
		var err error
		leaseStart, err = l.keys.renew(ctx, l.key, l.Fence, l.ttl)
		cancel()
		if err != nil {
			return err
		}
	}
}

// renewalInterval is so short that an outage fits between a renewal and the loss of the lease.
func renewalInterval(ttl, took time.Duration) time.Duration {
	return min(ttl/6, max(ttl/3*2-keyOutage, minRenewalInterval, busyFactor*took))
}

// Context ends with Unlock, or with [ErrLockLost] while a third of the lease is left to stop in.
func (l *Lock) Context() context.Context { return l.ctx }

// Unlock releases the lock, unless it has already passed on. Call it also after the lock is lost.
// After an error it goes on trying in the background, for up to five minutes.
func (l *Lock) Unlock(ctx context.Context) error {
	l.end(nil)
	ctx, cancel := context.WithTimeout(ctx, l.ttl)
	defer cancel()
	_, err := l.keys.CompareAndSwap(ctx, l.key, l.Fence, nil, 0)
	if err == nil || Reason(err) == "Conflict" {
		return nil
	}
	go l.keys.releaseLater(ctx, l.key, l.Fence)
	return err
}

// releaseLater outlives ctx. A lease stands still in an outage, and would outlast it.
func (k *Keys) releaseLater(ctx context.Context, key string, fence int64) {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), maxRetry)
	defer cancel()
	for {
		_, err := k.CompareAndSwap(ctx, key, fence, nil, 0)
		var refusal *Error
		isFinal := err == nil || errors.As(err, &refusal) && !refusal.isTransient(true)
		if isFinal || sleep(ctx, maxPause) != nil {
			return
		}
	}
}
