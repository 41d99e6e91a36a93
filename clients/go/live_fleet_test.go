//go:build live

package dwcp

import (
	"context"
	"errors"
	"fmt"
	"testing"
	"time"
)

func TestQueriesInPagesAndLive(t *testing.T) {
	ctx, filter := t.Context(), Filter{Type: "vm", Prefix: "q/", Where: object{"/host": "1"}}
	var token Token
	for i, host := range []any{"1", 1, "1", "2", "1"} {
		token = must(east.Write(ctx, Change{Entity: fmt.Sprint("q/+", i), Type: "vm", Document: object{"host": host}}, token))
	}
	ids := ""
	for entity, err := range west.Query(ctx, filter, QueryOptions{ReadOptions: ReadOptions{Token: token}, PageSize: 2}) {
		ids += must(entity, err).ID
	}
	equal(t, ids, "q/+0q/+2q/+4")
	watch := must(west.WatchQuery(ctx, Filter{Prefix: "q/", Where: object{"/host": 1}}, FromStart))
	defer watch.Close()
	eventually(t, "the match", func() bool { return string(must(watch.Next()).Document) == `{"host":1}` })

	following, stop := context.WithTimeout(ctx, time.Minute)
	defer stop()
	wasWhole := false
	err := west.Follow(following, filter, func(table map[string]Entity) {
		if len(table) == 3 && !wasWhole {
			wasWhole = true
			must(east.Write(ctx, Change{Entity: "q/+0", Patch: object{"/host": "2"}}, ""))
			must(east.Write(ctx, Change{Entity: "q/+2", TTL: time.Second}, ""))
		} else if _, isKept := table["q/+4"]; wasWhole && isKept && len(table) == 1 {
			stop()
		}
	})
	equal(t, errors.Is(err, context.Canceled), true)
}

func TestALiveQueryBecomesCurrent(t *testing.T) {
	live := &LiveQuery{Filter: Filter{Prefix: "none/"}, OnChange: func(map[string]Entity) {}}
	go west.FollowQuery(t.Context(), live)
	eventually(t, "a current table", live.IsCurrent)
}

func TestAFollowerKeepsAnEntityUntilItHasExpired(t *testing.T) {
	ctx := t.Context()
	result := must(east.Submit(ctx, Change{Entity: "brief/1", Document: object{"n": 1}}, WriteOptions{}))
	equal(t, result.Unreviewed, false)
	following, stop := context.WithTimeout(ctx, time.Minute)
	defer stop()
	wasSeen := false
	err := west.FollowWithUnheard(following, Filter{Prefix: "brief/"}, func(table map[string]Entity) {
		if len(table) == 1 && !wasSeen {
			wasSeen = true
			must(east.Write(ctx, Change{Entity: "brief/1", TTL: time.Second}, ""))
		} else if len(table) == 0 && wasSeen {
			stop()
		}
	})
	equal(t, errors.Is(err, context.Canceled), true)
	_, err = west.Get(ctx, "brief/1", ReadOptions{})
	equal(t, AbsenceOf(err), AbsenceExpired)
}

func TestAProducerGivesAndRemovesLifetimes(t *testing.T) {
	ctx, p := t.Context(), newProducer(t, "EAST_KAFKA")
	for _, id := range []string{"hosts/go", "patients/brief"} {
		for i, change := range []Change{
			{Entity: id, Document: object{"n": 1}, TTL: time.Hour},
			{Entity: id, Patch: object{"/n": 2}, TTL: 600500 * time.Millisecond},
			{Entity: id, TTL: Forever},
		} {
			entity := must(west.Get(ctx, id, ReadOptions{Token: must(p.Send(ctx, change))}))
			equal(t, entity.TTLSeconds, []float64{3600, 600.5, 0}[i])
		}
	}
}

func TestConditionsAndACallersKey(t *testing.T) {
	ctx := t.Context()
	read := must(east.Get(ctx, "vm", ReadOptions{Token: must(east.WriteWith(ctx, increment, WriteOptions{If: Absent()}))}))
	var token Token
	for range 2 {
		token = must(east.WriteWith(ctx, increment, WriteOptions{If: Unchanged(read), IdempotencyKey: "start-1"}))
	}
	for _, condition := range []Condition{Absent(), Unchanged(read)} {
		_, err := east.WriteWith(ctx, increment, WriteOptions{If: condition})
		equal(t, Reason(err), "PreconditionFailed")
	}
	equal(t, sorted(must(east.Get(ctx, "vm", ReadOptions{Token: token})).Document), `{"n":2}`)
}

func TestKeysAreSharedByGoroutines(t *testing.T) {
	ctx, keys, key := t.Context(), NewKeys(east), "jobs/../n?"
	sums, total := make(chan int64), int64(0)
	for range 10 {
		go func() { sums <- must(keys.Add(ctx, key, 1)) }()
	}
	for range 10 {
		total += <-sums
	}
	equal(t, total, 55)
	current, err := keys.CompareAndSwap(ctx, key, 0, "x", 0)
	equal(t, Reason(err), "Conflict")
	must(keys.CompareAndSwap(ctx, key, current.Version, "x", 0))
	equal(t, string(must(keys.Get(ctx, key)).Value), `"x"`)
	must(keys.Put(ctx, key, "y", time.Microsecond))
	eventually(t, "the expiry", func() bool { return must(keys.Get(ctx, key)).Version == 0 })
}

func TestOneLeaderAtATime(t *testing.T) {
	ctx, keys := t.Context(), NewKeys(east)
	first := must(keys.Lock(ctx, "go", LockOptions{Holder: "a"}))
	successors := make(chan *Lock)
	for _, client := range []*Client{east, {URL: east.URL, WriteToken: east.WriteToken}} {
		go func() { successors <- must(NewKeys(client).Lock(ctx, "go", LockOptions{Holder: "b"})) }()
	}
	_, err := keys.TryLock(ctx, "go", LockOptions{})
	equal(t, Reason(err), "Conflict")
	equal(t, must(keys.Leader(ctx, "go")), Leader{"a", first.Fence})
	check(t, first.Unlock(ctx))
	equal(t, context.Cause(first.Context()), context.Canceled)
	for range 2 {
		next := <-successors
		check(t, first.Unlock(ctx)) // must not release its successor's lock
		equal(t, must(keys.Leader(ctx, "go")), Leader{"b", next.Fence})
		equal(t, next.Fence > first.Fence, true)
		check(t, next.Unlock(ctx))
	}
	equal(t, must(keys.Leader(ctx, "go")), Leader{})
}

func TestHealthShapingAndEviction(t *testing.T) {
	ctx := t.Context()
	for _, rate := range []float64{80, 0} {
		check(t, west.ShapeLink(ctx, LinkShape{Peer: "east", MbitPerSecond: &rate}))
		equal(t, *must(west.LinkShapes(ctx))[0].MbitPerSecond, rate)
	}
	check(t, west.Connect(ctx, "gone", goneURL()[len("http://"):]))
	eventually(t, "degraded links", func() bool { return !must(west.Health(ctx)).IsHealthy() })
	check(t, west.Evict(ctx, "gone"))
	eventually(t, "healthy links", func() bool { return must(west.Health(ctx)).Modules["links"].Health == "ok" })
}
