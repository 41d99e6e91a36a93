//go:build live

package dwcpraft

import (
	"context"
	"maps"
	"net/http"
	"os"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"example.com/dwcp"
	"example.com/dwcp/raftlog"
	"github.com/hashicorp/raft"
)

// fault has the harness cut, heal, kill or start a region. It reports whether the harness can.
func fault(t *testing.T, verb, region string) bool {
	t.Log(time.Now().Format(time.TimeOnly), verb, region)
	response := must(http.Post(os.Getenv("FAULTS_URL")+"/"+verb+"/"+region, "", nil))
	defer response.Body.Close()
	if response.StatusCode >= http.StatusInternalServerError {
		t.Fatal("cannot", verb, region)
	}
	return response.StatusCode == http.StatusOK
}

func awaitLog(t *testing.T, region, what string, holds func(dwcp.LogSummary) bool) (log dwcp.LogSummary) {
	t.Helper()
	eventually(t, what+" in "+region, func() bool {
		var err error
		log, err = client(region).DescribeLog(t.Context(), logOf(t))
		return err == nil && holds(log)
	})
	return log
}

// appendEverywhere returns when all regions hold east's log, which a busy machine can delay.
func appendEverywhere(t *testing.T, entries ...dwcp.LogEntry) {
	eventually(t, "all copies", func() bool {
		_, err := client("east").ReplicateLog(t.Context(), logOf(t), entries, dwcp.LogOptions{Failover: true, Wait: dwcp.WaitAll})
		return err == nil
	})
}

// follower is a read replica of the service.
type follower struct {
	*service
	loads atomic.Int32
}

func follow(t *testing.T, region string) *follower {
	f := &follower{service: newService()}
	go func() {
		for from := uint64(1); t.Context().Err() == nil; time.Sleep(50 * time.Millisecond) {
			for page, err := range client(region).FollowLog(t.Context(), logOf(t), dwcp.FollowLogOptions{From: from}) {
				for _, entry := range page.Entries {
					f.Apply(&raft.Log{Index: entry.Index, Data: entry.Data})
					from = page.NextIndex
				}
				config := Config{Client: client(region), Log: logOf(t)}
				if dwcp.Reason(err) == "EntriesGone" && loadSnapshot(t.Context(), config, *page.Snapshot, f) == nil {
					from = page.Snapshot.Index + 1
					f.loads.Add(1)
				}
			}
		}
	}()
	return f
}

func (f *follower) expect(t *testing.T, want ledger) {
	t.Helper()
	eventually(t, "the follower", func() bool { return maps.Equal(f.state(), want) })
}

func TestLosingARegionLosesNothingConfirmed(t *testing.T) {
	east := bootstrap(t, "east")
	replica := follow(t, "south")
	east.write(100, 100)

	t.Log("Raft compacts and changes its leader during an outage")
	east.isOffline.Store(!fault(t, "kill", "east"))
	unshipped := east.commit(11_000, 100)
	east.compact()
	east.changeLeader()
	expectError(t, east.confirm(unshipped, time.Second), context.DeadlineExceeded)
	fault(t, "start", "east")
	east.isOffline.Store(false)
	east.write(1, 8<<20)
	awaitLog(t, "west", "the snapshot", func(log dwcp.LogSummary) bool { return log.FirstIndex > unshipped })

	t.Log("the region is lost when only south has the last confirmed commands")
	fault(t, "cut", "west")
	confirmed := east.write(50, 100)
	fault(t, "cut", "east")
	lastShared := must(client("east").DescribeLog(t.Context(), logOf(t))).LastIndex
	stranded := east.commit(5, 100)
	awaitLog(t, "east", "an unconfirmed tail", func(log dwcp.LogSummary) bool { return log.LastIndex > lastShared })
	east.isOffline.Store(!fault(t, "kill", "east"))
	fault(t, "heal", "west")
	west := takeOver(t, "west")
	west.expect(confirmed)
	west.write(100, 100)
	west.compact()

	t.Log("the old leader returns")
	fault(t, "start", "east")
	east.isOffline.Store(false)
	expectError(t, east.confirm(stranded, time.Second), context.DeadlineExceeded)
	fault(t, "heal", "east")
	expectError(t, east.confirm(stranded, patience), ErrSuperseded)
	east.expectSuperseded()
	tail := awaitLog(t, "east", "a stranded tail", func(log dwcp.LogSummary) bool { return log.Stranded != nil }).Stranded
	page := must(client("east").ReadStranded(t.Context(), dwcp.LogEpoch{Epoch: tail.Epoch, Origin: "east"}, logOf(t), tail.FirstIndex))
	if page.Entries[0].Index != stranded-4 {
		t.Fatalf("the tail %v does not begin at %d", *tail, stranded-4)
	}

	t.Log("the way back")
	confirmed = west.write(100, 100)
	home := takeOver(t, "east")
	home.expect(confirmed)
	west.expectSuperseded()
	replica.expect(t, home.write(100, 100))
}

func TestLeaderChangesRestartsAndLostAnswers(t *testing.T) {
	t.Parallel()
	east := bootstrap(t, "east")
	east.losesAnswers.Store(true)
	for range 4 {
		east.write(30, 10)
		east.compact()
		index := east.commit(30, 10)
		east.changeLeader()
		check(t, east.confirm(index, patience))
	}
	east.commit(30, 10)
	east.stop()
	east.start()
	confirmed := east.write(1, 0)

	takeOver(t, "south").expect(confirmed)
}

func TestATrimDoesNotMakeFollowersReload(t *testing.T) {
	t.Parallel()
	east := bootstrap(t, "east")
	replica := follow(t, "west")
	last := east.commit(30, 10)
	replica.expect(t, east.leader().service.state())

	east.compact()

	log := awaitLog(t, "west", "the trim", func(log dwcp.LogSummary) bool { return log.FirstIndex > last })
	replica.expect(t, east.write(1, 10))
	if log.Snapshot.Index != last || replica.loads.Load() > 0 {
		t.Fatalf("snapshot at %d after command %d, loaded %d times", log.Snapshot.Index, last, replica.loads.Load())
	}
}

func TestSnapshotsCarryWhatEntriesCannot(t *testing.T) {
	t.Parallel()
	east := bootstrap(t, "east")
	replica := follow(t, "west")
	east.write(3, 10)

	backup := strings.NewReader(`{"1": 7}`)
	check(t, east.leader().Restore(&raft.SnapshotMeta{Version: 1, Index: 500, Size: backup.Size()}, backup, 0))
	check(t, east.confirm(east.leader().AppliedIndex(), patience))
	replica.expect(t, ledger{1: 7})

	replica.expect(t, east.write(1, 11_000_000))
}

func TestAClusterThatSleptThroughTheWayBackWritesNothing(t *testing.T) {
	t.Parallel()
	sleeper := bootstrap(t, "east")
	confirmed := sleeper.write(3, 10)
	sleeper.isOffline.Store(true)
	sleeper.commit(3, 10)
	promote(t, "west")
	promote(t, "east")

	sleeper.isOffline.Store(false)

	sleeper.expectSuperseded()
	takeOver(t, "east").expect(confirmed)
}

func TestAnUnrelatedClusterConfirmsNothing(t *testing.T) {
	t.Parallel()
	first := bootstrap(t, "east")
	first.write(30, 10)
	first.stop()
	second := bootstrap(t, "east")
	second.isOffline.Store(true)
	index := second.commit(60, 10)

	second.isOffline.Store(false)

	expectError(t, second.confirm(index, patience), ErrDiverged)
}

func TestRestoreNeedsEmptyStoresAndTheOrigin(t *testing.T) {
	t.Parallel()
	east := bootstrap(t, "east")
	check(t, east.confirm(east.leader().AppliedIndex(), patience))
	awaitLog(t, "west", "the empty log", func(log dwcp.LogSummary) bool { return log.Failover })
	for remedy, c := range map[string]*cluster{"empty stores": east, "Promote first": newCluster(t, "west")} {
		v := c.voters[0]
		err := Restore(t.Context(), c.config, newService(), v.stores, v.transport, c.members)
		if err == nil || !strings.Contains(err.Error(), remedy) {
			t.Errorf("got %v, want %q", err, remedy)
		}
	}
	follow(t, "south").expect(t, takeOver(t, "west").write(3, 10))
}

func TestEntriesBelowALoadedSnapshotAreNotShipped(t *testing.T) {
	v := newCluster(t, "east").voters[0]
	running := must(newSource(v.stores))
	check(t, v.stores.Logs.StoreLogs([]*raft.Log{{Index: 1, Term: 1, Data: []byte("never committed")}, {Index: 2, Term: 2}}))
	installed := must(running.Create(1, 1, 2, raft.Configuration{}, 0, v.transport))
	check(t, installed.Close())
	_, data, err := running.Open(installed.ID())
	check(t, err)
	defer data.Close()

	for _, source := range []*source{running, must(newSource(v.stores))} {
		_, err = source.Entry(1)
		expectError(t, err, raftlog.ErrNeedsSnapshot)
		_, err = source.Entry(2)
		check(t, err)
	}
}

func TestALostTopicIsNoTakeover(t *testing.T) {
	t.Parallel()
	east := bootstrap(t, "east")
	east.write(3, 10)
	if !fault(t, "delete", logOf(t)) {
		t.Skip("the harness cannot delete east's topic")
	}

	index := east.commit(3, 10)

	eventually(t, "the refusal", func() bool { return dwcp.Reason(east.confirm(index, time.Second)) == "NotOrigin" })
	for _, v := range east.voters {
		check(t, context.Cause(v.shipping))
	}
	plan := must(client("east").Promote(t.Context(), logOf(t), dwcp.PromoteOptions{DryRun: true}))
	for _, v := range east.voters {
		v.SetEpoch(plan.Epoch)
	}
	east.commit(3, 10)
	promote(t, "east")
	confirmed := east.write(1, 10)
	takeOver(t, "west").expect(confirmed)
	east.expectSuperseded()
}

func TestARehearsalLeavesTheLogAlone(t *testing.T) {
	t.Parallel()
	east := bootstrap(t, "east")
	for _, region := range []string{"west", "east"} {
		confirmed := east.write(3, 10)
		appendEverywhere(t)
		trial := newCluster(t, region)
		for _, v := range trial.voters {
			check(t, Rehearse(t.Context(), trial.config, newService(), v.stores, v.transport, trial.members))
		}
		trial.start()
		trial.expect(confirmed)
		expectError(t, trial.confirm(trial.commit(3, 10), patience), ErrRehearsal)
		trial.compact()
		check(t, context.Cause(trial.leader().shipping))
	}
	follow(t, "south").expect(t, east.write(3, 10))
}

func TestAnEmptyStateIsTrimmedAndRestored(t *testing.T) {
	t.Parallel()
	east := newCluster(t, "east")
	config, v := east.config, east.voters[0]
	appendEverywhere(t, dwcp.LogEntry{Term: 1, Index: 1})
	unchecked := dwcp.SnapshotOptions{Index: 20, Term: 1, Trim: true} // as the adapter of 0.5.0 bridges a gap
	must(config.Client.StoreSnapshot(t.Context(), config.Log, strings.NewReader(""), unchecked))

	for _, neverEmpty := range []raft.FSM{newService(), fixedState("{}")} {
		expectError(t, Restore(t.Context(), config, neverEmpty, v.stores, v.transport, east.members), ErrEmptySnapshot)
	}
	east.members.Servers = east.members.Servers[:1]
	check(t, Restore(t.Context(), config, fixedState(""), v.stores, v.transport, east.members))

	east.voters = east.voters[:1]
	east.run(v, fixedState(""))
	defer east.stop()
	last := east.commit(3, 10)
	check(t, east.confirm(last, patience))
	check(t, v.Snapshot().Error())
	awaitLog(t, "west", "the trim", func(log dwcp.LogSummary) bool { return log.FirstIndex > last })
}

func TestRestorePassesAnEmptySnapshot(t *testing.T) {
	t.Parallel()
	east := bootstrap(t, "east")
	east.write(3, 10)
	east.compact()
	awaitLog(t, "east", "the trim", func(log dwcp.LogSummary) bool { return log.FirstIndex > log.LastIndex })
	confirmed := east.write(3, 10)
	log := must(client("east").DescribeLog(t.Context(), logOf(t)))
	slip := dwcp.SnapshotOptions{Index: log.LastIndex, Term: log.LastTerm, Trim: true}

	must(client("east").StoreSnapshot(t.Context(), logOf(t), strings.NewReader(""), slip))

	takeOver(t, "west").expect(confirmed)
}
