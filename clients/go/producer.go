package dwcp

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync/atomic"
	"time"
	"unicode/utf8"

	"github.com/twmb/franz-go/pkg/kgo"
)

const stateTopic = "dwcp.state"

// ErrClearText means that the region encrypts a change's key-space, and the producer does not.
var ErrClearText = errors.New("dwcp: the key-space is encrypted, and this would write clear text")

var errNoMasterKey = errors.New("dwcp: encryption needs ProducerConfig.MasterKeyFile")

// ProducerConfig needs Brokers and Name.
type ProducerConfig struct {
	Brokers []string  // bootstrap servers of the region's Kafka
	Name    string    // shown as the writer of its changes
	Kafka   []kgo.Opt // TLS, SASL and other franz-go options

	EncryptedKeySpaces []string      // as the nodes' encryption.key_spaces
	MasterKeyFile      string        // as their encryption.keys; read again for each new key
	RotateAfter        time.Duration // of a subject's key; default 24 hours
}

// Producer writes state changes to a region's Kafka as Avro events.
type Producer struct {
	config   ProducerConfig
	region   string
	sender   *sender
	kafka    *kgo.Client
	keys     *keyring // nil without a master key
	sequence atomic.Uint64

	encrypted atomic.Pointer[[]string] // the key-spaces that the region encrypts
}

// NewProducer connects, and learns the region from Kafka. A node must have run there before.
// The producer stays with that cluster: see [ErrOtherCluster].
func NewProducer(ctx context.Context, config ProducerConfig) (*Producer, error) {
	if err := config.check(); err != nil {
		return nil, err
	}
	cluster := &ownCluster{config: config}
	cluster.starting.Store(&ctx)
	defer cluster.starting.Store(nil)
	region, err := cluster.start(ctx)
	if err != nil {
		return nil, fmt.Errorf("dwcp: reading %s at %v; has a node run there? %w", regionTopic, config.Brokers, err)
	}
	p := &Producer{config: config, region: region.name, sender: &sender{cluster: cluster, partitionCount: region.partitionCount}}
	p.encrypted.Store(&region.encrypted)
	partitioner := kgo.RecordPartitioner(statePartitioner(region.partitionCount))
	if p.kafka, err = cluster.connect(partitioner, kgo.ConsumeTopics(regionTopic)); err != nil {
		return nil, err
	}
	learnBrokers(ctx, p.kafka)
	go p.followRegion()
	if config.MasterKeyFile == "" {
		return p, nil
	}
	connect := func() (*kgo.Client, error) {
		return cluster.connect(kgo.ConsumeRegex(), kgo.ConsumeTopics(`^([a-z0-9-]+\.)?dwcp\.keys$`), kgo.ProducerLinger(0),
			kgo.ConsumeStartOffset(kgo.NewOffset().AtStart()), kgo.ConsumeResetOffset(kgo.NoResetOffset()))
	}
	keysClient, err := connect()
	if err != nil {
		p.Close()
		return nil, err
	}
	learnBrokers(ctx, keysClient)
	p.keys = &keyring{
		sender:     &sender{cluster: cluster},
		kafka:      keysClient,
		connect:    connect,
		stored:     map[string]bool{},
		region:     region.name,
		masterFile: config.MasterKeyFile,
		rotate:     cmp.Or(config.RotateAfter, 24*time.Hour),
		active:     map[string]activeKey{},
		wrapped:    map[string]string{},
		changed:    make(chan struct{}),
	}
	go p.keys.follow()
	return p, nil
}

// followRegion learns of key-spaces that become encrypted, until the producer is closed.
func (p *Producer) followRegion() {
	var region regionFacts
	for {
		fetches := p.kafka.PollFetches(context.Background())
		if fetches.IsClientClosed() {
			return
		}
		// After an error the last list stays. The region withholds what slips through.
		if isRead, err := region.take(fetches); isRead && err == nil {
			encrypted := region.encrypted
			p.encrypted.Store(&encrypted)
		}
	}
}

// learnBrokers lets a client go on if the bootstrap name moves before its first request.
func learnBrokers(ctx context.Context, client *kgo.Client) {
	_ = client.Ping(ctx) // after a failure, that request asks again
}

func (c ProducerConfig) check() error {
	if len(c.Brokers) == 0 || c.Name == "" || !utf8.ValidString(c.Name) {
		return errors.New("dwcp: set ProducerConfig.Brokers and Name")
	}
	for _, space := range c.EncryptedKeySpaces {
		if space == "" || strings.ContainsAny(space, "/*") {
			return fmt.Errorf("dwcp: EncryptedKeySpaces has %q: give what ids have before their first /", space)
		}
	}
	if c.MasterKeyFile != "" {
		_, err := readMasterKeys(c.MasterKeyFile)
		return err
	}
	if len(c.EncryptedKeySpaces) > 0 {
		return errNoMasterKey
	}
	return nil
}

func (c ProducerConfig) connect(more ...kgo.Opt) (*kgo.Client, error) {
	defaults := []kgo.Opt{kgo.SeedBrokers(c.Brokers...), kgo.ProducerBatchCompression(kgo.ZstdCompression())}
	required := []kgo.Opt{
		kgo.RecordPartitioner(kgo.StickyKeyPartitioner(nil)), // murmur2, as nodes expect
		kgo.RequiredAcks(kgo.AllISRAcks()),
		kgo.FetchIsolationLevel(kgo.ReadCommitted()),
	}
	return kgo.NewClient(slices.Concat(defaults, c.Kafka, required, more)...)
}

// statePartitioner hashes over the nodes' state.partition_count, because somebody may have added
// partitions to the topic. With a count of 0 it uses them all.
func statePartitioner(count int) kgo.Partitioner {
	return kgo.BasicConsistentPartitioner(func(topic string) func(*kgo.Record, int) int {
		murmur2 := kgo.StickyKeyPartitioner(nil).ForTopic(topic)
		return func(record *kgo.Record, n int) int { return murmur2.Partition(record, min(n, cmp.Or(count, n))) }
	})
}

// Region returns the region that the Kafka cluster belongs to.
func (p *Producer) Region() string { return p.region }

// Send writes changes in order and waits until they are durable or ctx ends. If one is invalid, none is sent.
// That includes [ErrClearText].
// After [ErrOutcomeUnknown] some may be stored, even later, and repeating an Add would count it twice.
func (p *Producer) Send(ctx context.Context, changes ...Change) (Token, error) {
	events := make([]event, len(changes))
	for i, change := range changes {
		var err error
		if events[i], err = change.event(); err != nil {
			return "", err
		}
	}
	return p.send(ctx, events)
}

func (p *Producer) send(ctx context.Context, events []event) (Token, error) {
	records := make([]*kgo.Record, len(events))
	for i, e := range events {
		if err := p.seal(ctx, &e); err != nil {
			return "", err
		}
		id := fmt.Sprintf("%s/%d", p.config.Name, p.sequence.Add(1))
		records[i] = &kgo.Record{Topic: stateTopic, Key: []byte(e.entity), Value: e.encode(id, p.region)}
	}
	if mayBeStored, err := p.sender.send(ctx, p.kafka, records...); err != nil {
		return "", withOutcome(fmt.Errorf("dwcp: writing to %s: %w", stateTopic, err), mayBeStored)
	}
	return tokenOf(p.region, records), nil
}

// seal encrypts an event's values if its key-space is encrypted, or refuses them if it cannot.
func (p *Producer) seal(ctx context.Context, e *event) error {
	space, _, hasSpace := strings.Cut(e.entity, "/")
	if !hasSpace || e.operation == opDelete {
		return nil
	}
	if !slices.Contains(p.config.EncryptedKeySpaces, space) {
		if slices.Contains(*p.encrypted.Load(), space) && e.hasClearText() {
			return fmt.Errorf("%w: set ProducerConfig.MasterKeyFile, and add %q to EncryptedKeySpaces", ErrClearText, space)
		}
		return nil
	}
	if slices.ContainsFunc(e.deltas, func(d delta) bool { return d.operation > fieldRemove }) {
		return fmt.Errorf("dwcp: %s: regions cannot merge encrypted counters and sets: use Patch", e.entity)
	}
	k, err := p.keys.keyFor(ctx, e.entity)
	if err != nil {
		return err
	}
	if e.document != nil {
		e.document = fmt.Appendf(nil, `{"jwe":%q}`, k.encrypt(e.document))
	}
	for i, d := range e.deltas {
		if d.operation == fieldSet && d.path != ttlPath {
			e.deltas[i].value = fmt.Appendf(nil, "%q", k.encrypt(d.value))
		}
	}
	return nil
}

// Encrypt protects a value for a topic of your own, so that erasing the subject covers it too.
func (p *Producer) Encrypt(ctx context.Context, subject string, data []byte) (string, error) {
	if p.keys == nil {
		return "", errNoMasterKey
	}
	k, err := p.keys.keyFor(ctx, subject)
	if err != nil {
		return "", err
	}
	return k.encrypt(data), nil
}

// Decrypt reverses Encrypt in any region. It waits for a key that is still on its way until ctx
// ends, and returns [ErrNoKey] for an erased subject.
func (p *Producer) Decrypt(ctx context.Context, subject, text string) ([]byte, error) {
	if p.keys == nil {
		return nil, errNoMasterKey
	}
	return decrypt(text, func(id string) (key, error) { return p.keys.find(ctx, subject, id) })
}

// Close releases all connections. It does not wait for changes that Send has given up on.
func (p *Producer) Close() {
	p.kafka.Close()
	if p.keys != nil {
		p.keys.close()
	}
}

func tokenOf(region string, records []*kgo.Record) Token {
	next := map[int32]int64{}
	for _, record := range records {
		next[record.Partition] = max(next[record.Partition], record.Offset+1)
	}
	var parts []string
	for _, partition := range slices.Sorted(maps.Keys(next)) {
		parts = append(parts, fmt.Sprintf("%d.%s.%d", partition, region, next[partition]))
	}
	return Token(strings.Join(parts, "_"))
}
