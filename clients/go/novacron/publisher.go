package novacron

// This file publishes what a manager holds.
//
// It reads all states again and again, and uses no event's content. So a change needs no event, and
// nothing piles up while no node answers.

import (
	"cmp"
	"context"
	"crypto/rand"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"strings"
	"sync"
	"time"

	"example.com/dwcp"
)

const (
	readingInterval        = 500 * time.Millisecond
	defaultListingInterval = 30 * time.Second
	firstRetryPause        = time.Second
	maxRetryPause          = 4 * time.Second
	stepTimeout            = 30 * time.Second // of one listing, and of the writes for one reading
	writesAtOnce           = 32

	heartbeatLifetime = 15 * time.Second
	renewalInterval   = heartbeatLifetime / 3

	namesInPrefix  = 3    // as in vms/eu-west/host-3/
	maxEntityBytes = 1024 // the nodes'
)

// PublisherConfig says what to publish. Only Interval and OnError are optional.
type PublisherConfig struct {
	Client *dwcp.Client // for the nodes of the cluster's own region
	Source string       // the cluster

	// Prefix ends with the names of the cluster and of the manager, as in vms/eu-west/host-3/.
	// The manager's name should be the same after a restart.
	Prefix string

	// Read returns all current states by id. Each is stored as an [Update.State] is. They are
	// encoded after it returns, so they must share no map with the manager.
	Read func() map[string]any

	Interval time.Duration // between listings of the prefix; default 30 s
	OnError  func(error)   // gets each failure, which is then retried; by default it is logged
}

// Publisher stores a set of states, such as a manager's VMs, as entities. It waits only for its own
// region, from which the entities go to all others.
//
// It deletes only what Read has returned before and no longer does. What an earlier process has
// left stays, and gets the field "unconfirmed", until Read returns its id or somebody deletes it.
type Publisher struct {
	config    PublisherConfig
	name      string // of this process, in its documents
	woken     chan struct{}
	published map[string]publication // by entity, from its first reading to its deletion
	unnamed   map[string]bool        // what 0.8.0 had in the region's prefix at our start; nil until that is listed

	listedAt   time.Time
	renewedAt  time.Time // of the heartbeat
	heardSince time.Time // when the heartbeat began, or came back after a lapse
}

// publication is an entity's last confirmed write. The zero value means that its content is unknown.
type publication struct {
	document  json.RawMessage
	writtenAt time.Time
}

// NewPublisher returns a publisher that begins with [Publisher.Run].
func NewPublisher(config PublisherConfig) (*Publisher, error) {
	if config.Client == nil || config.Source == "" || config.Read == nil {
		return nil, errors.New("novacron: set PublisherConfig.Client, Source and Read")
	}
	path, endsWithSlash := strings.CutSuffix(config.Prefix, "/")
	names := strings.Split(path, "/")
	if !endsWithSlash || len(names) < namesInPrefix || slices.Contains(names, "") {
		const remedy = "end it with the names of the cluster and of this manager, each with a slash, such as vms/eu-west/host-3/"
		return nil, fmt.Errorf("novacron: PublisherConfig.Prefix = %.200q: %s", config.Prefix, remedy)
	}
	if config.Interval < 0 {
		return nil, fmt.Errorf("novacron: PublisherConfig.Interval = %s: give a positive time", config.Interval)
	}
	config.Interval = cmp.Or(config.Interval, defaultListingInterval)
	if config.OnError == nil {
		config.OnError = func(err error) { slog.Error("novacron: publishing failed", "error", err) }
	}
	return &Publisher{
		config:    config,
		name:      rand.Text(),
		woken:     make(chan struct{}, 1),
		published: map[string]publication{},
	}, nil
}

// Wake has the states read at once. It never waits, and any goroutine may call it.
func (p *Publisher) Wake() {
	select {
	case p.woken <- struct{}{}:
	default:
	}
}

// Run publishes until ctx ends, and returns its error. The entities then stay. Call it once.
//
// It reads the states twice a second, and writes what has changed. It also lists the prefix and
// corrects it, at the start and at every interval.
func (p *Publisher) Run(ctx context.Context) error {
	for pause := readingInterval; ; {
		err := errors.Join(p.listIfDue(ctx), p.publish(ctx))
		if ctx.Err() != nil {
			return ctx.Err()
		}
		if err == nil {
			pause = readingInterval
		} else {
			p.config.OnError(err)
			pause = min(max(2*pause, firstRetryPause), maxRetryPause)
		}
		select {
		case <-ctx.Done():
			return ctx.Err()
		case <-p.woken:
		case <-time.After(pause):
		}
	}
}

// publish stamps its writes with the time before it reads the states. So one that a node stores
// late, after its call has failed, cannot hide what a later reading has found.
func (p *Publisher) publish(ctx context.Context) error {
	readAt := time.Now()
	changes, failures := p.changesTo(p.config.Read())
	for i, err := range p.submit(ctx, changes, readAt) {
		change := changes[i]
		switch {
		case err != nil:
			p.published[change.Entity] = publication{}
			failures = append(failures, fmt.Errorf("%.200q: %w", change.Entity, err))
		case change.Delete:
			delete(p.published, change.Entity)
		default:
			p.published[change.Entity] = publication{change.Document.(json.RawMessage), time.Now()}
		}
	}
	if len(failures) > 0 {
		return fmt.Errorf("novacron: %d of the entities under %q are not up to date, such as %w", len(failures), p.config.Prefix, failures[0])
	}
	return errors.Join(p.renewHeartbeat(ctx, readAt), p.adopt(ctx, readAt))
}

// changesTo leaves an entity as it is if its state cannot be stored.
func (p *Publisher) changesTo(states map[string]any) (changes []dwcp.Change, failures []error) {
	isCurrent := make(map[string]bool, len(states))
	for id, state := range states {
		entity := EntityUnder(p.config.Prefix, id)
		isCurrent[entity] = true
		encoded, err := p.documentOf(state)
		if len(entity) > maxEntityBytes { // its deletion would fail for ever too
			err = fmt.Errorf("give an id that fits into %d bytes with the prefix", maxEntityBytes)
		}
		if err != nil {
			failures = append(failures, fmt.Errorf("%.200q: %w", entity, err))
		} else if !slices.Equal(encoded, p.published[entity].document) {
			changes = append(changes, dwcp.Change{Entity: entity, Document: encoded})
		}
	}
	for entity := range p.published {
		if !isCurrent[entity] {
			changes = append(changes, dwcp.Change{Entity: entity, Delete: true})
		}
	}
	return changes, failures
}

func (p *Publisher) documentOf(state any) (json.RawMessage, error) {
	data, err := dataOf(state)
	if err != nil {
		return nil, err
	}
	return json.Marshal(vmDocument{document: document{p.config.Source, data}, Publisher: p.name})
}

// renewHeartbeat tells receivers that all of a recent reading is stored.
func (p *Publisher) renewHeartbeat(ctx context.Context, readAt time.Time) error {
	if time.Since(p.renewedAt) < renewalInterval || time.Since(readAt) > renewalInterval {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, renewalInterval)
	defer cancel()
	client := *p.config.Client
	client.RetryFor = -1 // a retry would vouch for an old reading
	heartbeat := dwcp.Change{Entity: heartbeatOf(p.config.Prefix, p.name), Document: struct{}{}, TTL: heartbeatLifetime}
	if _, err := client.Write(ctx, heartbeat, ""); err != nil {
		return fmt.Errorf("novacron: confirming the entities under %q: %w", p.config.Prefix, err)
	}
	if time.Since(p.renewedAt) > heartbeatLifetime {
		p.heardSince = time.Now()
	}
	p.renewedAt = readAt
	return nil
}

// submit returns the outcome of each change.
func (p *Publisher) submit(ctx context.Context, changes []dwcp.Change, eventTime time.Time) []error {
	ctx, cancel := context.WithTimeout(ctx, stepTimeout)
	defer cancel()
	outcomes, slots := make([]error, len(changes)), make(chan struct{}, writesAtOnce)
	var writes sync.WaitGroup
	for i, change := range changes {
		slots <- struct{}{}
		writes.Add(1)
		go func() {
			defer writes.Done()
			_, outcomes[i] = p.config.Client.SubmitTimed(ctx, change.At(eventTime), dwcp.WriteOptions{})
			<-slots
		}()
	}
	writes.Wait()
	return outcomes
}
