//go:build live

// tests/system/service_calls/test_go_novacron.py gives these tests two regions that are no peers yet.

package novacron

import (
	"context"
	"errors"
	"net/http"
	"net/http/httptest"
	"os"
	"testing"
	"time"

	"example.com/dwcp"
)

func adapterAt(t *testing.T, url string, wait time.Duration) *Adapter[logFields[string], string] {
	entityOf := func(source string, _ []byte) string { return source }
	adapter, err := New[logFields[string]](Config{Client: &dwcp.Client{URL: url}, Log: "nova", Wait: wait, EntityOf: entityOf})
	expectError(t, err, nil)
	return adapter
}

func expectError(t *testing.T, got, want error) {
	t.Helper()
	if !errors.Is(got, want) {
		t.Fatalf("got %v, want %v", got, want)
	}
}

func TestNewPeers(t *testing.T) {
	ctx := t.Context()
	east, west := adapterAt(t, os.Getenv("EAST_URL"), maxWait), adapterAt(t, os.Getenv("WEST_URL"), maxWait)

	t.Log("a mistyped endpoint can be corrected, but not one that works")
	noLink := httptest.NewServer(http.NotFoundHandler())
	defer noLink.Close()
	mistyped := noLink.Listener.Addr().String()
	expectError(t, east.config.Client.Connect(ctx, "west", mistyped), nil)
	connected := make(chan error, 1)
	go func() { connected <- west.ConnectCluster(ctx, "east", os.Getenv("EAST_LINK"), "eu") }()
	expectError(t, east.ConnectCluster(ctx, "west", os.Getenv("WEST_LINK"), "us"), nil)
	expectError(t, <-connected, nil)
	if east.ConnectCluster(ctx, "west", mistyped, "us") == nil {
		t.Fatal("a wrong endpoint was accepted")
	}
	expectError(t, east.SyncClusterState(ctx, "east", []string{"west"}, []byte("up")), nil)
	expectError(t, west.SyncClusterState(ctx, "west", []string{"east"}, []byte("up")), nil)

	t.Log("west's file turns compression off")
	expectError(t, east.OptimizeBandwidth("west"), nil)
	expectError(t, west.OptimizeBandwidth("east"), ErrNotAdapting)

	t.Log("an unknown cluster does not keep the next one from being handled")
	clusters := []string{"nowhere", "west"}
	if east.HandlePartition(ctx, clusters) == nil {
		t.Fatal("an unknown cluster was taken out")
	}
	expectError(t, east.OptimizeBandwidth("west"), ErrNotReached)
	if east.RecoverFromPartition(ctx, clusters) == nil {
		t.Fatal("an unknown cluster was recovered")
	}
	expectError(t, east.SyncClusterState(ctx, "east", clusters[1:], []byte("back")), nil)

	t.Log("counts do not fall when the node is away")
	before := east.GetMetrics()
	east.config.Client.URL = noLink.URL
	after := east.GetMetrics()
	if before.TotalBytesSent.Load() == 0 || after.TotalBytesSent != before.TotalBytesSent || after.ErrorCount != before.ErrorCount+1 {
		t.Fatalf("%+v became %+v", before, after)
	}
}

func TestNoCallWaitsForEverForASilentNode(t *testing.T) {
	ctx, targets := t.Context(), []string{"west"}
	silent := httptest.NewServer(http.HandlerFunc(func(http.ResponseWriter, *http.Request) { <-ctx.Done() }))
	t.Cleanup(silent.Close)
	adapter := adapterAt(t, silent.URL, 10*time.Millisecond)
	for _, err := range []error{
		adapter.ReplicateLogs(ctx, []logFields[string]{{Term: 1, Index: 1}}, targets),
		adapter.ConnectCluster(ctx, "west", "", ""),
		adapter.SyncClusterState(ctx, "east", targets, nil),
		adapter.SendState(ctx, targets, Update{Entity: "vm", State: 1, Time: time.Now()}),
		adapter.SendState(ctx, targets, Update{Entity: "vm"}),
		adapter.SendState(ctx, targets, Update{}),
		adapter.PropagateBaseline(ctx, "vms", nil),
		adapter.HandlePartition(ctx, targets),
		adapter.RecoverFromPartition(ctx, targets),
		adapter.OptimizeBandwidth("west"),
		adapter.GetMetrics().Err,
	} {
		expectError(t, err, context.DeadlineExceeded)
	}
	if metrics := adapter.GetMetrics(); metrics.SyncFailures != 4 || metrics.ErrorCount != 8 {
		t.Fatalf("the failures were counted as %+v", metrics)
	}
}
