package dwcp

import (
	"context"
	"crypto/sha256"
	"encoding/hex"
	"encoding/json"
	"errors"
	"fmt"
	"strings"
	"sync"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"
)

const (
	keysTopic = "dwcp.keys"
	destroyed = "destroyed"
)

// ErrNoKey means that the subject was erased, or that its key has not been read yet.
var ErrNoKey = errors.New("dwcp: no key for this ciphertext")

// storedKey is a record of dwcp.keys before the master key encrypts it.
type storedKey struct {
	Subject string  `json:"subject"`
	Secret  []byte  `json:"secret"`
	Created float64 `json:"created_s"`
}

type activeKey struct {
	key
	created time.Time
}

// keyring follows the key topics of all regions. It encrypts only with keys that it made itself:
// the destruction of an older key might be further on in a topic than it has read.
type keyring struct {
	kafka      *kgo.Client
	masterFile string
	rotate     time.Duration

	mutex   sync.Mutex
	active  map[string]activeKey // by subject hash
	wrapped map[string]string    // by key id; may be `destroyed`
	changed chan struct{}        // closed and replaced after each fetch
	failure error                // of the last fetch
}

func subjectHash(entity string) string {
	parts := strings.SplitN(entity, "/", 3)
	sum := sha256.Sum256([]byte(strings.Join(parts[:min(2, len(parts))], "/")))
	return hex.EncodeToString(sum[:16])
}

// follow runs until the Kafka client is closed.
func (r *keyring) follow() {
	for closed := false; !closed; {
		fetches := r.kafka.PollFetches(context.Background())
		r.mutex.Lock()
		fetches.EachRecord(func(record *kgo.Record) {
			if id := string(record.Key); record.Value == nil {
				r.wrapped[id] = destroyed
			} else if r.wrapped[id] != destroyed {
				r.wrapped[id] = string(record.Value)
			}
		})
		closed, r.failure = fetches.IsClientClosed(), fetches.Err()
		close(r.changed)
		r.changed = make(chan struct{})
		r.mutex.Unlock()
	}
}

// keyFor returns a durable key of an entity's subject.
func (r *keyring) keyFor(ctx context.Context, entity string) (key, error) {
	subject := subjectHash(entity)
	r.mutex.Lock()
	current, ok := r.active[subject]
	ok = ok && r.wrapped[current.id] != destroyed && time.Since(current.created) < r.rotate
	r.mutex.Unlock()
	if ok {
		return current.key, nil
	}
	created, err := r.create(ctx, subject)
	if err != nil {
		return key{}, fmt.Errorf("dwcp: storing a key in %s: %w", keysTopic, err)
	}
	r.mutex.Lock()
	defer r.mutex.Unlock()
	r.active[subject] = activeKey{created, time.Now()}
	return created, nil
}

func (r *keyring) create(ctx context.Context, subject string) (key, error) {
	masters, err := readMasterKeys(r.masterFile)
	if err != nil {
		return key{}, err
	}
	id, secret := hex.EncodeToString(randomBytes(8)), randomBytes(keyBytes)
	content, _ := json.Marshal(storedKey{subject, secret, float64(time.Now().UnixMilli()) / 1000})
	record := &kgo.Record{Topic: keysTopic, Key: []byte(id), Value: []byte(masters[0].encrypt(content))}
	if err := r.kafka.ProduceSync(ctx, record).FirstErr(); err != nil {
		return key{}, err
	}
	// Reading it back proves that we would also hear of its destruction.
	if _, err := r.await(ctx, id); err != nil {
		return key{}, err
	}
	return newKey(id, secret)
}

// await returns the record of a key as soon as it has been read.
func (r *keyring) await(ctx context.Context, id string) (string, error) {
	for {
		r.mutex.Lock()
		text, changed, failure := r.wrapped[id], r.changed, r.failure
		r.mutex.Unlock()
		switch {
		case text == destroyed:
			return "", ErrNoKey
		case text != "":
			return text, nil
		case errors.Is(failure, kgo.ErrClientClosed):
			return "", failure
		}
		select {
		case <-changed:
		case <-ctx.Done():
			return "", errors.Join(ErrNoKey, ctx.Err(), failure)
		}
	}
}

func (r *keyring) find(ctx context.Context, entity, id string) (key, error) {
	text, err := r.await(ctx, id)
	if err != nil {
		return key{}, err
	}
	content, err := decrypt(text, r.master)
	if err != nil {
		return key{}, err
	}
	var stored storedKey
	if json.Unmarshal(content, &stored) != nil || stored.Subject != subjectHash(entity) {
		return key{}, fmt.Errorf("dwcp: this was not encrypted for %s", entity)
	}
	return newKey(id, stored.Secret)
}

func (r *keyring) master(id string) (key, error) {
	masters, err := readMasterKeys(r.masterFile)
	if err != nil {
		return key{}, err
	}
	for _, master := range masters {
		if master.id == id {
			return master, nil
		}
	}
	return key{}, fmt.Errorf("dwcp: %s lacks the master key %q", r.masterFile, id)
}
