//go:build live

package dwcp_test

import (
	"encoding/json"
	"errors"
	"os"
	"strings"
	"testing"
	"time"

	"example.com/dwcp"
	"example.com/dwcp/novacron"
	"example.com/dwcp/raftlog"
)

type entryKind string

type consensusEntry struct {
	Term, Index uint64
	Type        entryKind
	Data        []byte
}

func clientAt(variable string) *dwcp.Client {
	return &dwcp.Client{URL: os.Getenv(variable), ReadToken: os.Getenv("DWCP_READ_TOKEN"), WriteToken: os.Getenv("DWCP_WRITE_TOKEN")}
}

func adapterOf(client *dwcp.Client, wait time.Duration) *novacron.Adapter[consensusEntry, entryKind] {
	entityOf := func(_ string, state []byte) string { return "nova/" + strings.Fields(string(state))[0] }
	return must(novacron.New[consensusEntry](novacron.Config{Client: client, Log: "nova", Wait: wait, EntityOf: entityOf}))
}

func must[T any](value T, err error) T {
	if err != nil {
		panic(err)
	}
	return value
}

func equal[T comparable](t *testing.T, got, want T) {
	t.Helper()
	if got != want {
		t.Fatalf("got %v, want %v", got, want)
	}
}

func TestNovaCronsCalls(t *testing.T) {
	ctx, targets := t.Context(), []string{"west"}
	east, west := clientAt("EAST_URL"), clientAt("WEST_URL")
	adapter, hasty := adapterOf(east, 50*time.Second), adapterOf(east, 300*time.Millisecond)
	stateInWest := func(vm string) string {
		var state novacron.State
		equal(t, json.Unmarshal(must(west.Get(ctx, "nova/"+vm, dwcp.ReadOptions{})).Document, &state), nil)
		return string(state.Data)
	}
	var endpoint string
	for _, peer := range must(east.Federation(ctx)).Peers {
		if peer.Region == "west" {
			endpoint = peer.Addresses[0]
		}
	}

	webAddress := strings.TrimPrefix(west.URL, "http://")
	equal(t, adapter.HandlePartition(ctx, targets), nil)
	equal(t, strings.Contains(adapter.ConnectCluster(ctx, "west", webAddress, "us").Error(), endpoint), true)
	equal(t, adapter.ConnectCluster(ctx, "west", endpoint, "us"), nil)
	equal(t, adapter.OptimizeBandwidth("west"), nil)
	equal(t, must(east.Links(ctx))[0].Peer != "", true)
	equal(t, adapter.PropagateBaseline(ctx, "nova", []byte("vm-1 runs on host-1")), nil)
	equal(t, adapter.SyncClusterState(ctx, "east", targets, []byte("vm-1 \xff")), nil)
	equal(t, stateInWest("vm-1"), "vm-1 \xff")
	equal(t, adapter.GetMetrics().TotalBytesSent.Load() > 0, true)

	t.Log("a new leader repeats more than one append holds")
	large := make([]byte, 600_000)
	atLeader := must(raftlog.Canonical(struct{ VM, At int64 }{17, 1 << 53}))
	logs := []consensusEntry{{1, 1, "command", atLeader}, {1, 2, "config", large}, {2, 3, "config", large}}
	equal(t, adapter.ReplicateLogs(ctx, logs, targets), nil)
	logs[0].Data = must(raftlog.Canonical(map[string]any{"At": float64(1 << 53), "VM": 17.0}))
	logs = append(logs, consensusEntry{3, 4, "noop", nil})
	equal(t, adapter.ReplicateLogs(ctx, logs, targets), nil)
	equal(t, string(must(west.ReadLog(ctx, "", "nova", 4)).Entries[0].Data), "noop\n")
	logs[0].Data = []byte("other")
	equal(t, dwcp.Reason(adapter.ReplicateLogs(ctx, logs, targets)), "EntryMismatch")

	t.Log("nothing succeeds for a cluster that is unknown or refuses the link")
	for _, unknown := range [][]string{nil, {""}, {"nowhere"}} {
		equal(t, hasty.SyncClusterState(ctx, "east", unknown, []byte("vm-3")) != nil, true)
		equal(t, hasty.ReplicateLogs(ctx, logs[3:], unknown) != nil, true)
	}
	equal(t, adapter.HandlePartition(ctx, []string{"nowhere"}) != nil, true)
	equal(t, adapter.HandlePartition(ctx, targets), nil)
	equal(t, errors.Is(adapter.OptimizeBandwidth("west"), novacron.ErrNotReached), true)
	equal(t, west.HandlePartition(ctx, "east"), nil)
	equal(t, hasty.RecoverFromPartition(ctx, targets) != nil, true)
	equal(t, hasty.ConnectCluster(ctx, "west", endpoint, "us") != nil, true)
	equal(t, hasty.SyncClusterState(ctx, "east", targets, []byte("vm-2 runs")) != nil, true)
	equal(t, hasty.ReplicateLogs(ctx, []consensusEntry{{3, 5, "noop", nil}}, targets) != nil, true)
	equal(t, dwcp.Reason(adapterOf(&dwcp.Client{URL: east.URL}, 0).GetMetrics().Err), "Unauthorized")

	equal(t, west.Connect(ctx, "east"), nil)
	equal(t, adapter.RecoverFromPartition(ctx, targets), nil)
	equal(t, adapter.SyncClusterState(ctx, "east", targets, []byte("vm-2 ended")), nil)
	equal(t, stateInWest("vm-2"), "vm-2 ended")
	equal(t, stateInWest("vm-1"), "vm-1 \xff")
}
