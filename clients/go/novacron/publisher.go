package novacron

// This file keeps the entities under a prefix equal to what a manager holds.
//
// An event only says that something has changed, and its content is never used. So events may come
// late, twice or out of order, and nothing piles up while no node answers.

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"net/url"
	"slices"
	"strings"
	"sync"
	"time"

	"example.com/dwcp"
)

const (
	defaultListingInterval = 30 * time.Second
	firstRetryPause        = time.Second
	stepTimeout            = 30 * time.Second // of one listing, and of the writes for one reading
	writesAtOnce           = 32

	// NovaCron emits a deletion before it removes the VM from its manager.
	rereadAfter = 250 * time.Millisecond

	// A listing may lack a write that is more recent, because the region has not applied it yet.
	appliedWithin = 10 * time.Second
)

// ErrOverwritten means that a [Publisher] has found something else than it wrote. It writes again.
var ErrOverwritten = errors.New("novacron: the region does not show what was published")

// PublisherConfig says what to publish. Only Interval and OnError are optional.
type PublisherConfig struct {
	Client *dwcp.Client // for the nodes of the cluster's own region
	Source string       // the cluster

	// Prefix, such as vms/eu-west/, belongs to this publisher alone: it deletes every other entity
	// there. Longer prefixes, such as vms/eu-west/host-2/, are left alone.
	Prefix string

	// Read returns all current states by id. Each is stored as an [Update.State] is.
	Read func() map[string]any

	Interval time.Duration // between listings of the prefix; default 30 s
	OnError  func(error)   // gets each failure, which is then retried; by default it is logged
}

// Publisher keeps the entities under a prefix equal to a set of states, such as a manager's VMs.
// It waits only for its own region, from which the entities go to all others.
type Publisher struct {
	config    PublisherConfig
	woken     chan struct{}
	published map[string]publication // by entity
}

// publication is an entity's last confirmed write. The zero value means that its content is unknown.
type publication struct {
	document  json.RawMessage
	writtenAt time.Time
}

// EntityUnder returns the entity in which a [Publisher] stores an id. The id is escaped as in a
// URL's path, so that one with a slash cannot reach into another publisher's prefix.
func EntityUnder(prefix, id string) string { return prefix + url.PathEscape(id) }

// NewPublisher returns a publisher that begins with [Publisher.Run].
func NewPublisher(config PublisherConfig) (*Publisher, error) {
	if config.Client == nil || config.Source == "" || config.Read == nil {
		return nil, errors.New("novacron: set PublisherConfig.Client, Source and Read")
	}
	path, endsWithSlash := strings.CutSuffix(config.Prefix, "/")
	if !endsWithSlash || slices.Contains(strings.Split(path, "/"), "") {
		const remedy = "give names that each end with a slash, such as vms/eu-west/"
		return nil, fmt.Errorf("novacron: PublisherConfig.Prefix = %.200q: %s", config.Prefix, remedy)
	}
	if config.Interval < 0 {
		return nil, fmt.Errorf("novacron: PublisherConfig.Interval = %s: give a positive time", config.Interval)
	}
	config.Interval = cmp.Or(config.Interval, defaultListingInterval)
	if config.OnError == nil {
		config.OnError = func(err error) { slog.Error("novacron: publishing failed", "error", err) }
	}
	return &Publisher{config: config, woken: make(chan struct{}, 1), published: map[string]publication{}}, nil
}

// Wake says that a state may have changed. It never waits, and any goroutine may call it.
func (p *Publisher) Wake() {
	select {
	case p.woken <- struct{}{}:
	default:
	}
}

// Run publishes until ctx ends, and returns its error. The entities then stay. Call it once.
//
// It writes what has changed after each [Publisher.Wake]. It also lists the prefix and corrects it:
// at the start, at every interval, and after a failure.
func (p *Publisher) Run(ctx context.Context) error {
	listing := time.NewTimer(0)
	defer listing.Stop()
	var reread <-chan time.Time
	var retryPause time.Duration // 0 while nothing fails
	for {
		var listingErr error
		isListing := false
		select {
		case <-ctx.Done():
			return ctx.Err()
		case <-p.woken:
			reread = time.After(rereadAfter)
		case <-reread:
		case <-listing.C:
			isListing, listingErr = true, p.compareWithListing(ctx)
		}
		err := errors.Join(listingErr, p.writeChanges(ctx))
		if ctx.Err() != nil {
			return ctx.Err()
		}
		if err != nil {
			p.config.OnError(err)
		}
		switch {
		case err == nil && isListing:
			retryPause = 0
			listing.Reset(p.config.Interval)
		case err != nil && (isListing || retryPause == 0): // further events must not put the listing off
			retryPause = min(max(2*retryPause, firstRetryPause), p.config.Interval)
			listing.Reset(retryPause)
		}
	}
}

// compareWithListing marks each entity as unknown that the region does not show as it was written.
func (p *Publisher) compareWithListing(ctx context.Context) error {
	dueBefore := time.Now().Add(-appliedWithin)
	listed, err := p.list(ctx)
	if err != nil {
		return fmt.Errorf("novacron: listing %q: %w", p.config.Prefix, err)
	}
	var overwritten []string
	for entity, known := range p.published {
		if known.document == nil || isSameJSON(listed[entity], known.document) {
			continue
		}
		p.published[entity] = publication{}
		if known.writtenAt.Before(dueBefore) {
			overwritten = append(overwritten, entity)
		}
	}
	for entity := range listed {
		if _, isKnown := p.published[entity]; !isKnown {
			p.published[entity] = publication{}
		}
	}
	if len(overwritten) > 0 { // no failure of this listing, and an early retry would only fight the other writer
		const remedy = "give each manager a prefix of its own, and check this host's clock"
		p.config.OnError(fmt.Errorf("%w: %q and %d more: %s", ErrOverwritten, slices.Min(overwritten), len(overwritten)-1, remedy))
	}
	return nil
}

func (p *Publisher) list(ctx context.Context) (map[string]json.RawMessage, error) {
	ctx, cancel := context.WithTimeout(ctx, stepTimeout)
	defer cancel()
	documents := map[string]json.RawMessage{}
	for entity, err := range p.config.Client.Query(ctx, dwcp.Filter{Prefix: p.config.Prefix}, dwcp.QueryOptions{}) {
		if err != nil {
			return nil, err
		}
		if id, isUnder := strings.CutPrefix(entity.ID, p.config.Prefix); isUnder && !strings.Contains(id, "/") {
			documents[entity.ID] = entity.Document
		}
	}
	return documents, nil
}

// writeChanges stamps its writes with the time before it reads the states. So one that a node
// stores late, after its call has failed, cannot hide what a later reading has found.
func (p *Publisher) writeChanges(ctx context.Context) error {
	readAt := time.Now()
	changes, failures := p.changesTo(p.config.Read())
	for i, err := range p.submit(ctx, changes, readAt) {
		change := changes[i]
		delete(p.published, change.Entity) // after a failure, the next listing tells whether it exists
		if err != nil {
			failures = append(failures, fmt.Errorf("%.200q: %w", change.Entity, err))
		} else if !change.Delete {
			p.published[change.Entity] = publication{change.Document.(json.RawMessage), time.Now()}
		}
	}
	if len(failures) > 0 {
		return fmt.Errorf("novacron: %d of the entities under %q are not up to date, such as %w", len(failures), p.config.Prefix, failures[0])
	}
	return nil
}

// changesTo leaves an entity as it is if its state cannot be encoded.
func (p *Publisher) changesTo(states map[string]any) (changes []dwcp.Change, failures []error) {
	isCurrent := make(map[string]bool, len(states))
	for id, state := range states {
		entity := EntityUnder(p.config.Prefix, id)
		isCurrent[entity] = true
		encoded, err := p.documentOf(state)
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
	return json.Marshal(document{p.config.Source, data})
}

// submit returns the outcome of each change.
func (p *Publisher) submit(ctx context.Context, changes []dwcp.Change, readAt time.Time) []error {
	ctx, cancel := context.WithTimeout(ctx, stepTimeout)
	defer cancel()
	outcomes, slots := make([]error, len(changes)), make(chan struct{}, writesAtOnce)
	var writes sync.WaitGroup
	for i, change := range changes {
		slots <- struct{}{}
		writes.Add(1)
		go func() {
			defer writes.Done()
			_, outcomes[i] = p.config.Client.SubmitTimed(ctx, change.At(readAt), dwcp.WriteOptions{})
			<-slots
		}()
	}
	writes.Wait()
	return outcomes
}
