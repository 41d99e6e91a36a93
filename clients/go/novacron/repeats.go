package novacron

import (
	"crypto/sha256"
	"fmt"
	"sync"
	"time"
)

const (
	maxRecentEvents = 10_000
	recentFor       = time.Minute
)

// recentEvents knows the event that was last stored for each entity. NovaCron sends an event once
// for each target, but one write reaches them all, and another with the same time changes nothing.
type recentEvents struct {
	mutex    sync.Mutex
	byEntity map[string]storedEvent
}

type eventDigest [sha256.Size]byte

type storedEvent struct {
	digest   eventDigest
	storedAt time.Time
}

func digestOfEvent(sent document, eventTime time.Time) eventDigest {
	return sha256.Sum256(fmt.Appendf(nil, "%d %q %s", eventTime.UnixNano(), sent.Source, sent.Data))
}

// storeOnce calls store, unless this is the entity's last event.
func (r *recentEvents) storeOnce(id string, digest eventDigest, store func() error) error {
	if r.isLast(id, digest) {
		return nil
	}
	if err := store(); err != nil {
		return err
	}
	r.mutex.Lock()
	defer r.mutex.Unlock()
	if r.byEntity == nil || len(r.byEntity) >= maxRecentEvents {
		r.byEntity = map[string]storedEvent{}
	}
	r.byEntity[id] = storedEvent{digest, time.Now()}
	return nil
}

// isLast forgets another event, which a write may replace even if it fails.
func (r *recentEvents) isLast(id string, digest eventDigest) bool {
	r.mutex.Lock()
	defer r.mutex.Unlock()
	if last := r.byEntity[id]; last.digest == digest && time.Since(last.storedAt) < recentFor {
		return true
	}
	delete(r.byEntity, id)
	return false
}
