package novacron

// This file compares what a publisher has written with what its region holds.

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"time"

	"example.com/dwcp"
)

// A listing may lack a write that is more recent, because the region has not applied it yet.
const appliedWithin = 10 * time.Second

// ErrOverwritten means that a [Publisher] has found something else than it wrote. It writes again.
var ErrOverwritten = errors.New("novacron: the region does not show what was published")

// listIfDue also lists as soon as other publishers can be judged.
func (p *Publisher) listIfDue(ctx context.Context) error {
	now := time.Now()
	isFirstJudgement := p.canJudgeAt(now) && !p.canJudgeAt(p.listedAt)
	if now.Sub(p.listedAt) < p.config.Interval && !isFirstJudgement {
		return nil
	}
	prefix := p.config.Prefix
	if p.unnamed == nil {
		prefix = regionPrefixOf(prefix)
	}
	listed, err := p.list(ctx, prefix)
	if err != nil {
		return fmt.Errorf("novacron: listing %q: %w", prefix, err)
	}
	if p.unnamed == nil {
		p.unnamed = p.unnamedIn(listed)
	}
	p.compareWith(listed, now)
	if p.canJudgeAt(now) {
		if err := cmp.Or(p.submit(ctx, p.marksFor(listed), now)...); err != nil {
			return fmt.Errorf("novacron: marking entities under %q as unconfirmed: %w", p.config.Prefix, err)
		}
	}
	p.listedAt = now
	return nil
}

// canJudgeAt reports whether our heartbeat has lasted a lifetime. Until then, the lack of another
// publisher's may be due to an outage that we have shared.
func (p *Publisher) canJudgeAt(at time.Time) bool {
	return at.Sub(p.renewedAt) < heartbeatLifetime && at.Sub(p.heardSince) >= heartbeatLifetime
}

func (p *Publisher) list(ctx context.Context, prefix string) (map[string]json.RawMessage, error) {
	ctx, cancel := context.WithTimeout(ctx, stepTimeout)
	defer cancel()
	documents := map[string]json.RawMessage{}
	for entity, err := range p.config.Client.Query(ctx, dwcp.Filter{Prefix: prefix}, dwcp.QueryOptions{}) {
		if err != nil {
			return nil, err
		}
		documents[entity.ID] = entity.Document
	}
	return documents, nil
}

// compareWith has each entity written again that the region does not show as it was written.
func (p *Publisher) compareWith(listed map[string]json.RawMessage, listedAt time.Time) {
	var overwritten []string
	for entity, known := range p.published {
		if known.document == nil || isSameJSON(listed[entity], known.document) {
			continue
		}
		p.published[entity] = publication{}
		if listedAt.Sub(known.writtenAt) > appliedWithin {
			overwritten = append(overwritten, entity)
		}
	}
	for entity, stored := range listed {
		vm, _ := vmOf(entity, stored)
		if _, isKnown := p.published[entity]; !isKnown && vm.Publisher == p.name { // it has outlasted its deletion
			p.published[entity] = publication{}
		}
	}
	if len(overwritten) > 0 { // no failure of this listing, and an early retry would only fight the other writer
		const remedy = "give each manager a prefix of its own, and check this host's clock"
		p.config.OnError(fmt.Errorf("%w: %q and %d more: %s", ErrOverwritten, slices.Min(overwritten), len(overwritten)-1, remedy))
	}
}

// marksFor marks the VMs in our prefix whose publisher is gone. Unlike a put, a patch does not bring
// back one that an operator has deleted meanwhile.
func (p *Publisher) marksFor(listed map[string]json.RawMessage) (marks []dwcp.Change) {
	for entity, stored := range listed {
		prefix, _ := splitEntity(entity)
		vm, isVM := vmOf(entity, stored)
		_, isOurs := p.published[entity]
		_, isHeard := listed[heartbeatOf(prefix, vm.Publisher)]
		if isVM && prefix == p.config.Prefix && !isOurs && !isHeard && !vm.IsUnconfirmed {
			marks = append(marks, dwcp.Change{Entity: entity, Patch: map[string]any{unconfirmedPath: true}})
		}
	}
	return marks
}

// unnamedIn finds the VMs that 0.8.0 has published without a manager's name, such as vms/eu-west/vm-17.
func (p *Publisher) unnamedIn(listed map[string]json.RawMessage) map[string]bool {
	unnamed := map[string]bool{}
	for entity, stored := range listed {
		prefix, _ := splitEntity(entity)
		if vm, isVM := vmOf(entity, stored); isVM && vm.Publisher == "" && prefix == regionPrefixOf(p.config.Prefix) {
			unnamed[entity] = true
		}
	}
	return unnamed
}

// adopt deletes the unnamed entity of each VM that is now in our prefix. The others may belong to
// another manager, which may still run 0.8.0.
func (p *Publisher) adopt(ctx context.Context, readAt time.Time) (failure error) {
	var deletions []dwcp.Change
	for entity := range p.unnamed {
		_, id := splitEntity(entity)
		if _, isOurs := p.published[p.config.Prefix+id]; isOurs {
			deletions = append(deletions, dwcp.Change{Entity: entity, Delete: true})
		}
	}
	for i, err := range p.submit(ctx, deletions, readAt) {
		if entity := deletions[i].Entity; err == nil {
			delete(p.unnamed, entity)
		} else {
			failure = fmt.Errorf("novacron: adopting %.200q: %w", entity, err)
		}
	}
	return failure
}
