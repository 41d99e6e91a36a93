package main

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"log"
	"maps"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"example.com/dwcp"
)

// standForElection schedules whenever it holds the lock. Locks and conditions hold within one
// region, so all schedulers must use the same region.
func standForElection(ctx context.Context, client *dwcp.Client, name string, ttl time.Duration) error {
	keys := dwcp.NewKeys(client)
	for ; ctx.Err() == nil; pause(ctx, time.Second) {
		lock, err := keys.Lock(ctx, "scheduler", dwcp.LockOptions{Holder: name, TTL: ttl})
		if err == nil {
			log.Printf("%s leads", name)
			s := scheduler{client: client, ttl: ttl, absentSince: map[string]time.Time{}}
			err = errors.Join(s.run(ctx, lock), lock.Unlock(context.WithoutCancel(ctx)))
		}
		if isMisconfigured(err) {
			return err
		}
		log.Printf("%s does not lead: %v", name, err)
	}
	return nil
}

type scheduler struct {
	client      *dwcp.Client
	ttl         time.Duration
	absentSince map[string]time.Time // by host: the first of an unbroken series of fresh reads
}

func (s *scheduler) run(ctx context.Context, lock *dwcp.Lock) error {
	ctx, stop := context.WithCancelCause(ctx)
	defer stop(nil)
	defer context.AfterFunc(lock.Context(), func() { stop(context.Cause(lock.Context())) })()

	var hosts, vms atomic.Pointer[map[string]dwcp.Entity]
	follow := func(filter dwcp.Filter, latest *atomic.Pointer[map[string]dwcp.Entity]) *dwcp.LiveQuery {
		query := &dwcp.LiveQuery{Filter: filter, OnChange: func(table map[string]dwcp.Entity) {
			table = maps.Clone(table)
			latest.Store(&table)
		}}
		go func() { stop(s.client.FollowQuery(ctx, query)) }()
		return query
	}
	hostQuery := follow(dwcp.Filter{Type: "host", Prefix: hostPrefix}, &hosts)
	vmQuery := follow(dwcp.Filter{Type: "vm", Prefix: vmPrefix, Where: map[string]any{"/power": "on"}}, &vms)
	for ; ctx.Err() == nil; pause(ctx, s.ttl/6) {
		if hosts.Load() != nil && vms.Load() != nil && hostQuery.IsCurrent() && vmQuery.IsCurrent() {
			s.reconcile(ctx, *hosts.Load(), *vms.Load())
		}
	}
	return context.Cause(ctx)
}

func (s *scheduler) reconcile(ctx context.Context, hosts, vms map[string]dwcp.Entity) {
	load, orphans := map[string]int{}, map[string][]string{}
	for id := range hosts {
		load[strings.TrimPrefix(id, hostPrefix)] = 0
	}
	for _, id := range slices.Sorted(maps.Keys(vms)) {
		host := hostOf(vms[id])
		if _, isAlive := load[host]; isAlive {
			load[host]++
		} else if host != "" {
			orphans[host] = append(orphans[host], id)
		}
	}
	maps.DeleteFunc(s.absentSince, func(host string, _ time.Time) bool { return orphans[host] == nil })
	for host, ids := range orphans {
		for _, id := range ids {
			if !s.isDead(ctx, host) {
				break
			}
			if err := s.reassign(ctx, id, host, load); err != nil {
				log.Printf("%s is not reassigned yet: %v", id, err)
			}
		}
	}
}

// isDead does not trust the live query: during a cut, the living hosts of other regions expire too.
// A host must also stay absent for a lifetime, because it could not write while its node was down.
func (s *scheduler) isDead(ctx context.Context, host string) bool {
	_, err := s.readFresh(ctx, hostPrefix+host)
	if dwcp.Reason(err) != "NotFound" {
		delete(s.absentSince, host)
		if err != nil {
			log.Printf("%s is silent, but the evidence is stale: %v", host, err)
		}
		return false
	}
	if s.absentSince[host].IsZero() {
		log.Printf("%s has expired", host)
		s.absentSince[host] = time.Now()
	}
	return time.Since(s.absentSince[host]) >= s.ttl
}

// readFresh fails unless every region was heard from recently enough to show a living host.
func (s *scheduler) readFresh(ctx context.Context, id string) (dwcp.Entity, error) {
	ctx, cancel := context.WithTimeout(ctx, s.ttl/3) // retries must not hide an outage
	defer cancel()
	return s.client.Get(ctx, id, dwcp.ReadOptions{MaxStaleness: s.ttl / 2, OnStale: "fail"})
}

func (s *scheduler) reassign(ctx context.Context, id, deadHost string, load map[string]int) error {
	if len(load) == 0 {
		return errors.New("no host is alive")
	}
	target := slices.MinFunc(slices.Sorted(maps.Keys(load)), func(a, b string) int { return cmp.Compare(load[a], load[b]) })
	if _, err := s.readFresh(ctx, hostPrefix+target); err != nil {
		return err
	}
	current, err := s.readFresh(ctx, id)
	if err != nil || hostOf(current) != deadHost {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, s.ttl/3) // the evidence ages
	defer cancel()
	// The condition stops a former leader that was paused here from moving the VM again.
	move := dwcp.Change{Entity: id, Patch: map[string]any{"/host": target}, Add: map[string]float64{"/moves": 1}}
	if _, err := s.client.WriteWith(ctx, move, dwcp.WriteOptions{If: dwcp.Unchanged(current)}); err != nil {
		return err
	}
	load[target]++
	log.Printf("moved %s from %s to %s", id, deadHost, target)
	return nil
}

// hostOf returns where a VM runs, or "" if it does not.
func hostOf(entity dwcp.Entity) string {
	var document vm
	if json.Unmarshal(entity.Document, &document) != nil || document.Power != "on" {
		return ""
	}
	return document.Host
}
