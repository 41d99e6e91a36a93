package dwcp

import (
	"context"
	"crypto/sha256"
	"encoding/hex"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
)

const (
	keysTopic = "dwcp.keys"
	destroyed = "destroyed"

	checkInterval = 5 * time.Second
	// Before Kafka 2.8 nothing shows that a topic was recreated.
	rereadWithoutIDs = time.Minute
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
//
// When a topic is truncated or recreated, a new client reads all again. Known keys and erasures stay.
type keyring struct {
	sender     *sender
	connect    func() (*kgo.Client, error)
	region     string
	masterFile string
	rotate     time.Duration

	mutex   sync.Mutex
	kafka   *kgo.Client
	closed  bool
	stored  map[string]bool      // ids of the keys that this client has read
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

// regionTag ends a key's id, so that an erasure in another region leaves the key to its maker.
func regionTag(region string) string {
	sum := sha256.Sum256([]byte(region))
	return hex.EncodeToString(sum[:4])
}

// follow runs until close is called.
func (r *keyring) follow() {
	ids := map[string][16]byte{keysTopic: {}}
	for client := r.kafka; client != nil; client = r.replace(client) {
		ctx, cancel := context.WithCancel(context.Background())
		watcherDone := make(chan struct{})
		updateIDs(ctx, client, ids)
		go func() {
			defer close(watcherDone)
			awaitRecreation(ctx, client, ids)
			cancel()
		}()
		for ctx.Err() == nil && r.take(client.PollFetches(ctx)) {
		}
		cancel()
		<-watcherDone
	}
}

// take learns what was fetched, and reports whether the client can continue.
func (r *keyring) take(fetches kgo.Fetches) bool {
	r.mutex.Lock()
	defer r.mutex.Unlock()
	fetches.EachRecord(func(record *kgo.Record) {
		if id := string(record.Key); record.Value == nil {
			r.wrapped[id] = destroyed
		} else if r.wrapped[id] != destroyed {
			r.wrapped[id], r.stored[id] = string(record.Value), true
		}
	})
	r.failure = fetches.Err()
	close(r.changed)
	r.changed = make(chan struct{})
	return !r.closed && !slices.ContainsFunc(fetches.Errors(), func(e kgo.FetchError) bool {
		var loss *kgo.ErrDataLoss
		return errors.As(e.Err, &loss) || errors.Is(e.Err, kerr.OffsetOutOfRange) || errors.Is(e.Err, kerr.UnknownTopicID)
	})
}

// awaitRecreation returns when a topic may no longer be the one that the client began to read.
func awaitRecreation(ctx context.Context, client *kgo.Client, ids map[string][16]byte) {
	for began := time.Now(); ; {
		select {
		case <-ctx.Done():
			return
		case <-time.After(checkInterval):
		}
		if updateIDs(ctx, client, ids) || ids[keysTopic] == [16]byte{} && time.Since(began) > rereadWithoutIDs {
			return
		}
	}
}

// updateIDs looks up all topics that were ever read, and reports whether one has a new id.
func updateIDs(ctx context.Context, client *kgo.Client, ids map[string][16]byte) (changed bool) {
	names := slices.AppendSeq(client.GetConsumeTopics(), maps.Keys(ids))
	slices.Sort(names)
	request := kmsg.NewPtrMetadataRequest()
	for _, name := range slices.Compact(names) {
		request.Topics = append(request.Topics, kmsg.MetadataRequestTopic{Topic: &name})
	}
	response, err := request.RequestWith(ctx, client)
	if err != nil {
		return false
	}
	for _, topic := range response.Topics {
		if topic.Topic != nil && (topic.ErrorCode == 0 || topic.ErrorCode == kerr.UnknownTopicOrPartition.Code) {
			before, known := ids[*topic.Topic]
			changed = changed || known && before != topic.TopicID
			ids[*topic.Topic] = topic.TopicID
		}
	}
	return changed
}

// replace returns a client that reads from the start, or nil if the keyring is closed.
func (r *keyring) replace(old *kgo.Client) *kgo.Client {
	defer old.Close()
	r.mutex.Lock()
	defer r.mutex.Unlock()
	clear(r.stored)
	if !r.closed {
		if client, err := r.connect(); err == nil { // it fails only for options, which have worked
			r.kafka = client
			return client
		}
	}
	r.closed, r.failure = true, kgo.ErrClientClosed
	close(r.changed)
	return nil
}

func (r *keyring) client() *kgo.Client {
	r.mutex.Lock()
	defer r.mutex.Unlock()
	return r.kafka
}

func (r *keyring) close() {
	r.mutex.Lock()
	r.closed = true
	r.mutex.Unlock()
	r.client().Close()
}

// keyFor returns a durable key of an entity's subject.
func (r *keyring) keyFor(ctx context.Context, entity string) (key, error) {
	subject := subjectHash(entity)
	r.mutex.Lock()
	current, ok := r.active[subject]
	ok = ok && r.stored[current.id] && r.wrapped[current.id] != destroyed && time.Since(current.created) < r.rotate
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
	id, secret := hex.EncodeToString(randomBytes(8))+regionTag(r.region), randomBytes(keyBytes)
	content, _ := json.Marshal(storedKey{subject, secret, float64(time.Now().UnixMilli()) / 1000})
	record := &kgo.Record{Topic: keysTopic, Key: []byte(id), Value: []byte(masters[0].encrypt(content))}
	client := r.client()
	if _, err := r.sender.send(ctx, client, record); err != nil {
		if client != r.client() {
			return r.create(ctx, subject)
		}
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
			return "", errors.Join(ErrNoKey, ctx.Err(), failure, r.sender.cluster.refused())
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
