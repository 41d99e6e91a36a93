package dwcp

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net"
	"slices"
	"strconv"
	"sync"
	"sync/atomic"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
	"github.com/twmb/franz-go/pkg/kversion"
)

const (
	probeTimeout = 10 * time.Second
	refusalShown = 15 * time.Second // longer than franz-go's pauses between connections
)

// ErrOtherCluster means that an address of a producer's Kafka now leads to another cluster.
// The producer sends nothing there, and continues when it reaches its own cluster again.
var ErrOtherCluster = errors.New("dwcp: another Kafka cluster answers")

// identity tells Kafka clusters apart. Each part may be unknown.
type identity struct {
	clusterID string
	topicID   [16]byte // of dwcp.region; clusters made from one image share their cluster id
	region    string
}

// compare reports whether both are one cluster, and whether their ids suffice to say so.
func (i identity) compare(other identity) (isSame, isDecided bool) {
	hasClusterIDs := i.clusterID != "" && other.clusterID != ""
	switch {
	case hasClusterIDs && i.clusterID != other.clusterID:
		return false, true
	case i.topicID == [16]byte{} || other.topicID == [16]byte{}:
		return hasClusterIDs, hasClusterIDs
	}
	isSame = i.topicID == other.topicID // otherwise the topic may have been recreated
	return isSame, isSame
}

func (i identity) String() string {
	name := "cluster " + cmp.Or(i.clusterID, "without an id")
	if i.region != "" {
		name += " of region " + i.region
	}
	return name
}

// ownCluster keeps all clients of a producer with the cluster that answered first.
type ownCluster struct {
	config   ProducerConfig
	required []kgo.Opt // for clients after the start

	starting atomic.Pointer[context.Context] // of NewProducer, while that runs

	mutex   sync.Mutex
	own     identity
	offered *kversion.Versions // by the first broker that answered
	refusal refusal
}

// refusal is the last connection that was closed unused.
type refusal struct {
	address string
	cause   error
	at      time.Time
}

// connect returns a client whose connections are checked before they carry anything.
func (c *ownCluster) connect(more ...kgo.Opt) (*kgo.Client, error) {
	guard := kgo.WithHooks(&connectionGuard{cluster: c})
	return c.config.connect(slices.Concat(more, c.required, []kgo.Opt{guard})...)
}

// start learns the cluster, and returns what readRegion does.
func (c *ownCluster) start(ctx context.Context) (regionFacts, error) {
	client, err := c.connect(regionReading()...)
	if err != nil {
		return regionFacts{}, err
	}
	defer client.Close()
	region, err := readRegion(ctx, client)
	if err != nil {
		return regionFacts{}, c.explain(err)
	}
	c.mutex.Lock()
	defer c.mutex.Unlock()
	c.own.region = region.name
	// franz-go keeps for ever the versions that an address announces first, even another cluster's.
	if allowed, _ := client.OptValue(kgo.MaxVersions).(*kversion.Versions); allowed != nil {
		c.required = []kgo.Opt{kgo.MaxVersions(lowerVersions(allowed, c.offered))}
	}
	return region, nil
}

func lowerVersions(allowed, offered *kversion.Versions) *kversion.Versions {
	lower := &kversion.Versions{}
	allowed.EachMaxKeyVersion(func(key, version int16) {
		if limit, ok := offered.LookupMaxKeyVersion(key); ok {
			version = min(version, limit)
		}
		lower.SetMaxKeyVersion(key, version)
	})
	return lower
}

// check returns why a new connection must not be used.
func (c *ownCluster) check(broker *probe) error {
	metadata, err := broker.metadata()
	if err != nil {
		return err
	}
	found := identityOf(metadata)
	own := c.learn(found, broker.versions)
	isSame, isDecided := own.compare(found)
	if !isDecided && own.region == "" { // the start has nothing else to compare
		isSame = own.topicID == found.topicID
	} else if !isDecided {
		if found.region, err = c.regionAt(broker, metadata); err != nil {
			return fmt.Errorf("reading %s of %v, to compare it with %v: %w", regionTopic, found, own, err)
		}
		isSame = found.region == own.region
	}
	if isSame {
		return nil
	}
	return fmt.Errorf("%w: it is %v, but this producer belongs to %v. Restore the address, or make a new producer",
		ErrOtherCluster, found, own)
}

// learn returns our identity, which it takes from the first answers.
func (c *ownCluster) learn(found identity, versions *kmsg.ApiVersionsResponse) identity {
	c.mutex.Lock()
	defer c.mutex.Unlock()
	if c.offered == nil {
		c.own, c.offered = found, kversion.FromApiVersionsResponse(versions)
	} else if c.own.region == "" && c.own.clusterID == found.clusterID {
		c.own.topicID = cmp.Or(c.own.topicID, found.topicID) // a node may just have made the topic
	}
	return c.own
}

// regionAt returns the region of a broker's cluster, or "" if it has none.
func (c *ownCluster) regionAt(broker *probe, metadata *kmsg.MetadataResponse) (string, error) {
	if len(metadata.Topics) == 0 || metadata.Topics[0].ErrorCode == kerr.UnknownTopicOrPartition.Code {
		return "", nil
	}
	region, err := broker.region()
	if !kerr.IsRetriable(err) && !errors.Is(err, kerr.OffsetOutOfRange) {
		return region, err
	}
	var seeds []string // for a whole client, which finds the topic's leader and first offset
	for _, other := range metadata.Brokers {
		seeds = append(seeds, addressOf(other.Host, other.Port))
	}
	client, err := c.config.connect(append(regionReading(), kgo.SeedBrokers(seeds...))...)
	if err != nil {
		return "", err
	}
	defer client.Close()
	ctx, cancel := context.WithTimeout(context.Background(), probeTimeout)
	defer cancel()
	facts, err := readRegion(ctx, client)
	return facts.name, err
}

func (c *ownCluster) note(address string, cause error) {
	c.mutex.Lock()
	defer c.mutex.Unlock()
	if cause != nil {
		c.refusal = refusal{address, fmt.Errorf("not using %s: %w", address, cause), time.Now()}
	} else if address == c.refusal.address {
		c.refusal = refusal{}
	}
}

// refused returns why a connection was closed lately, or nil.
func (c *ownCluster) refused() error {
	c.mutex.Lock()
	defer c.mutex.Unlock()
	if time.Since(c.refusal.at) > refusalShown {
		return nil
	}
	return c.refusal.cause
}

// explain adds a recent refusal to an error.
func (c *ownCluster) explain(err error) error {
	if cause := c.refused(); err != nil && cause != nil {
		return errors.Join(err, cause)
	}
	return err
}

// connectionGuard has the hooks of one client.
type connectionGuard struct {
	cluster *ownCluster
	client  *kgo.Client
}

func (g *connectionGuard) OnNewClient(client *kgo.Client) { g.client = client }

// OnBrokerConnect runs after TLS and SASL, and before the connection's first request.
func (g *connectionGuard) OnBrokerConnect(broker kgo.BrokerMetadata, _ time.Duration, conn net.Conn, err error) {
	if err != nil {
		return
	}
	if ctx := g.cluster.starting.Load(); ctx != nil { // franz-go gives a hook no context
		defer context.AfterFunc(*ctx, func() { conn.Close() })()
	}
	address := addressOf(broker.Host, broker.Port)
	clientID, _ := g.client.OptValue(kgo.ClientID).(string)
	err = g.cluster.check(&probe{conn: conn, clientID: clientID})
	g.cluster.note(address, err)
	if err == nil {
		return
	}
	conn.Close()
	if logger, _ := g.client.OptValue(kgo.WithLogger).(kgo.Logger); logger != nil && logger.Level() >= kgo.LogLevelWarn {
		logger.Log(kgo.LogLevelWarn, "closed a connection unused", "addr", address, "err", err)
	}
}

func addressOf(host string, port int32) string {
	return net.JoinHostPort(host, strconv.Itoa(int(port)))
}
