// Package novacron gives NovaCron its federation calls, and lets its Raft ship its log.
//
// A NovaCron cluster is a DWCP region. After an error, a call may still take effect.
package novacron

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"time"

	"example.com/dwcp"
)

const (
	defaultWait = 30 * time.Second
	maxWait     = 50 * time.Second // the nodes'
	pollPause   = 250 * time.Millisecond
)

// ErrNotReached means that the node has no working link to a cluster.
var ErrNotReached = errors.New("novacron: the cluster is not reached")

// ErrNotAdapting means that a link does not compress more as it fills.
var ErrNotAdapting = errors.New("novacron: the link's compression does not follow its load")

// To the client, no targets mean all regions, and a log's targets are for good.
var errNoTargets = errors.New("novacron: targets is empty: name at least one cluster")

// Config supplies what NovaCron's calls do not say. Only Wait is optional.
type Config struct {
	Client *dwcp.Client  // for the nodes of the cluster's own region
	Log    string        // the service log of [Adapter.ReplicateLogs]
	Wait   time.Duration // for other clusters; default 30 s, at most 50 s

	// EntityOf names what some state describes, such as its VM. Later state of that name replaces it.
	EntityOf func(source string, state []byte) string
}

// State is the document that [Adapter.SyncClusterState] writes.
type State struct {
	Source string `json:"source"`
	Data   []byte `json:"data"`
}

// Adapter has NovaCron's federation calls. It is safe for concurrent use.
type Adapter[L ConsensusLog[T], T ~string] struct {
	config Config

	mutex         sync.Mutex
	lastMetrics   dwcp.Metrics
	failedMetrics Count
}

// New takes NovaCron's type of log entries, as in New[shared.ConsensusLog](config).
func New[L ConsensusLog[T], T ~string](config Config) (*Adapter[L, T], error) {
	if config.Client == nil || config.Log == "" || config.EntityOf == nil {
		return nil, errors.New("novacron: set Config.Client, Config.Log and Config.EntityOf")
	}
	if config.Wait < 0 || config.Wait > maxWait {
		return nil, fmt.Errorf("novacron: Config.Wait = %s: give up to %s", config.Wait, maxWait)
	}
	config.Wait = cmp.Or(config.Wait, defaultWait)
	return &Adapter[L, T]{config: config}, nil
}

// bound ends a call to a silent node: NovaCron holds its lock meanwhile, and may give no deadline.
// It leaves a working node the time to say which cluster it has waited for in vain.
func (a *Adapter[L, T]) bound(ctx context.Context) (context.Context, context.CancelFunc) {
	return context.WithTimeout(ctx, 2*a.config.Wait)
}

// ConnectCluster returns once the link is up. The endpoint is the link address of each of the
// cluster's nodes, with commas between them. NovaCron's region, a group of clusters, is not used.
func (a *Adapter[L, T]) ConnectCluster(ctx context.Context, cluster, endpoint, _ string) error {
	ctx, cancel := context.WithTimeout(ctx, a.config.Wait)
	defer cancel()
	federation, err := a.config.Client.Federation(ctx)
	if err != nil {
		return err
	}
	peer := peerOf(federation, cluster)
	addresses := strings.Fields(strings.ReplaceAll(endpoint, ",", " "))
	isNew := func(address string) bool { return !slices.Contains(peer.Addresses, address) }
	hasNew := slices.ContainsFunc(addresses, isNew)
	mayBeMistyped := len(peer.FileAddresses) == 0 && checkLink(federation, cluster) != nil
	switch {
	case len(peer.Addresses) == 0, hasNew && mayBeMistyped:
		err = a.config.Client.Connect(ctx, cluster, addresses...)
	case hasNew: // it would replace the addresses at all of our nodes
		const remedy = "give one of those, or change them with `dwcp federation join`"
		err = fmt.Errorf("novacron: endpoint = %q, but %q is at %q: %s", endpoint, cluster, peer.Addresses, remedy)
	case peer.State != "linked":
		err = a.config.Client.Connect(ctx, cluster)
	}
	if err != nil {
		return err
	}
	return a.await(ctx, cluster, checkLink)
}

// SyncClusterState writes a [State], and returns once the targets have applied that write. Like
// any entity, it also goes to the other regions.
func (a *Adapter[L, T]) SyncClusterState(ctx context.Context, source string, targets []string, state []byte) error {
	if len(targets) == 0 {
		return errNoTargets
	}
	if slices.Contains(targets, "") {
		return fmt.Errorf("novacron: targets = %q: name each cluster", targets)
	}
	ctx, cancel := a.bound(ctx)
	defer cancel()
	id := a.config.EntityOf(source, state)
	change := dwcp.Change{Entity: id, Document: State{source, state}}
	result, err := a.config.Client.Submit(ctx, change, dwcp.WriteOptions{})
	if err != nil {
		return err
	}
	if result.Unreviewed { // if it became a dead letter, Sync would confirm an earlier write
		entity, err := a.config.Client.Get(ctx, id, dwcp.ReadOptions{Token: result.Token})
		var stored State
		if err != nil || json.Unmarshal(entity.Document, &stored) != nil || !bytes.Equal(stored.Data, state) {
			return fmt.Errorf("novacron: %q does not show this state: %w", id, errors.Join(dwcp.ErrOutcomeUnknown, err))
		}
	}
	return a.config.Client.Sync(ctx, id, a.config.Wait, targets...)
}

// PropagateBaseline returns once this region has stored a compression baseline for all its links.
// It does not wait for peers: a link uses a baseline only after its peer has acknowledged it.
func (a *Adapter[L, T]) PropagateBaseline(ctx context.Context, id string, data []byte) error {
	ctx, cancel := a.bound(ctx)
	defer cancel()
	_, err := a.config.Client.PropagateBaseline(ctx, id, data)
	return err
}

// HandlePartition takes clusters out until [Adapter.RecoverFromPartition]. Their backlog stays in Kafka.
func (a *Adapter[L, T]) HandlePartition(ctx context.Context, clusters []string) error {
	ctx, cancel := a.bound(ctx)
	defer cancel()
	return forEach(clusters, func(cluster string) error { return a.config.Client.HandlePartition(ctx, cluster) })
}

// RecoverFromPartition returns once each cluster is reached again. Its backlog may still be under way.
func (a *Adapter[L, T]) RecoverFromPartition(ctx context.Context, clusters []string) error {
	ctx, cancel := context.WithTimeout(ctx, a.config.Wait)
	defer cancel()
	return forEach(clusters, func(cluster string) error {
		if err := a.config.Client.Connect(ctx, cluster); err != nil {
			return err
		}
		return a.await(ctx, cluster, checkRoute)
	})
}

// forEach handles all clusters at once, so that one that fails or stays away holds up no other.
func forEach(clusters []string, handle func(cluster string) error) (failures error) {
	results := make(chan error)
	for _, cluster := range clusters {
		go func() { results <- handle(cluster) }()
	}
	for range clusters {
		failures = errors.Join(failures, <-results)
	}
	return failures
}

// OptimizeBandwidth succeeds only if the link's compression follows its load. NovaCron makes that
// choice in this call. A node makes it every second, so the call has nothing to change.
func (a *Adapter[L, T]) OptimizeBandwidth(cluster string) error {
	ctx, cancel := a.bound(context.Background())
	defer cancel()
	links, err := a.config.Client.Links(ctx)
	if err != nil {
		return err
	}
	links = slices.DeleteFunc(links, func(link dwcp.Link) bool { return link.Peer != cluster || link.State != "up" })
	if len(links) == 0 {
		return fmt.Errorf("%w: no link to %q is up: see `dwcp federation list`", ErrNotReached, cluster)
	}
	for _, link := range links {
		if chosen := link.Control.State; !chosen.IsAdaptive {
			const remedy = "remove the node's `hde` settings, or upgrade it"
			return fmt.Errorf("%w: state goes to %q as %q: %s", ErrNotAdapting, cluster, chosen.Encoding, remedy)
		}
	}
	return nil
}

func (a *Adapter[L, T]) await(ctx context.Context, cluster string, check func(dwcp.Federation, string) error) error {
	var obstacle error
	for {
		federation, err := a.config.Client.Federation(ctx)
		if err != nil {
			return errors.Join(obstacle, err)
		}
		if obstacle = check(federation, cluster); obstacle == nil {
			return nil
		}
		select {
		case <-ctx.Done():
			return errors.Join(obstacle, ctx.Err())
		case <-time.After(pollPause):
		}
	}
}

func peerOf(federation dwcp.Federation, cluster string) dwcp.Peer {
	for _, peer := range federation.Peers {
		if peer.Region == cluster {
			return peer
		}
	}
	return dwcp.Peer{}
}

func checkLink(federation dwcp.Federation, cluster string) error {
	peer := peerOf(federation, cluster)
	for _, link := range peer.Links {
		if peer.State == "linked" && link.State == "up" {
			return nil
		}
	}
	return fmt.Errorf("%w: the links to %q are %q: see `dwcp federation list`", ErrNotReached, cluster, peer.Links)
}

// checkRoute also accepts gossip, for a cluster that is not dialled.
func checkRoute(federation dwcp.Federation, cluster string) error {
	isDistant := len(peerOf(federation, cluster).Addresses) == 0
	for _, known := range federation.Regions {
		if isDistant && known.Region == cluster && known.HasRoute {
			return nil
		}
	}
	return checkLink(federation, cluster)
}
