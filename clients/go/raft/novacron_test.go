//go:build live

// A Raft like NovaCron's shares these regions: it has no terms, and sends commands as JSON.

package dwcpraft

import (
	"context"
	"encoding/json"
	"math"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"example.com/dwcp"
	"example.com/dwcp/novacron"
	"example.com/dwcp/raftlog"
)

type startVM struct {
	VM    string
	AtNs  int64
	Share float32
	Exact uint64 `json:",string"`
}

// received returns a command as a follower has it.
func received(t *testing.T, command any) (decoded any) {
	check(t, json.Unmarshal(must(json.Marshal(command)), &decoded))
	return decoded
}

type termlessNode struct {
	*raftlog.Shipper
	source   *novacron.RaftSource
	isLeader atomic.Bool
	applied  int64
}

func startTermless(t *testing.T, region string, epoch uint64, commands ...any) *termlessNode {
	node := &termlessNode{}
	node.source = &novacron.RaftSource{Node: node, Epoch: epoch}
	node.Shipper = must(raftlog.New(raftlog.Config{Client: client(region), Log: logOf(t)}, node.source))
	node.apply(commands...)
	go node.Ship(t.Context())
	return node
}

func (n *termlessNode) GetState() (int64, bool) { return 1, n.isLeader.Load() }

func (n *termlessNode) apply(commands ...any) {
	for _, command := range commands {
		n.applied++
		n.source.Apply(n.applied, command)
	}
}

// lead makes the node a leader, and confirms all that it has applied.
func (n *termlessNode) lead(timeout time.Duration) error {
	ctx, cancel := context.WithTimeout(context.Background(), timeout)
	defer cancel()
	n.isLeader.Store(true)
	return n.Confirm(ctx, uint64(n.applied))
}

func TestCanonicalBytesAreTheSameOnEveryServer(t *testing.T) {
	for want, command := range map[string]any{
		`{"AtNs":9007199254740992,"Exact":"18446744073709551615","Share":0.1,"VM":"a"}`: &startVM{"a", 1<<53 + 1, 0.1, math.MaxUint64},
		`[1,100,-0,1e+21,1e-7,{"a":null,"b":[]}]`:                                       json.RawMessage(`[1.0, 1E2, -0.0, 1000000000000000000000, 0.0000001, {"b": [], "a": null}]`),
		`{"10":"AQ==","9":null}`:                                                        map[int][]byte{9: nil, 10: {1}},
		"\"\\u003c\ufffd\"":                                                             "<\xff",
	} {
		for _, form := range []any{command, received(t, command), json.RawMessage(want)} {
			if got := string(must(raftlog.Canonical(form))); got != want {
				t.Errorf("%T gives %s, want %s", form, got, want)
			}
		}
	}
}

func TestATermlessRaftChangesLeaderAndRegion(t *testing.T) {
	t.Parallel()
	start := startVM{"vm-17", 1_800_000_000_123_456_789, 0.1, 1}
	first := startTermless(t, "east", 0, start, "tick")
	second := startTermless(t, "east", 0, received(t, start))
	check(t, first.lead(patience))
	expectError(t, second.Confirm(t.Context(), 1), raftlog.ErrNotLeader)

	t.Log("the new leader has applied less than the old one has shipped")
	expectError(t, second.lead(time.Second), context.DeadlineExceeded)
	second.apply("tick", start, "tick")
	check(t, second.lead(patience))

	t.Log("the old leader has not noticed, and repeats a command")
	first.apply(received(t, start), "tick")
	check(t, first.lead(patience))

	t.Log("a cluster that lost its stores ends with the same command")
	expectError(t, startTermless(t, "east", 0, "other", "tick", start, "tick").lead(patience), raftlog.ErrDiverged)

	promote(t, "west")
	page := must(client("west").ReadLog(t.Context(), "", logOf(t), 1))
	restored := startTermless(t, "west", page.Epoch)
	for _, entry := range page.Entries {
		restored.apply(json.RawMessage(entry.Data))
	}
	restored.apply("in west")
	check(t, restored.lead(patience))
	awaitLog(t, "south", "all commands", func(log dwcp.LogSummary) bool { return log.LastIndex == 5 })
	second.apply("too late")
	expectError(t, second.lead(patience), raftlog.ErrSuperseded)
}

func TestALostApplyMessageEndsShipping(t *testing.T) {
	for index, cause := range map[int64]string{1: "not JSON", 2: "1 is next"} {
		node := startTermless(t, "east", 0)
		node.source.Apply(index, math.NaN())
		node.apply("later")
		if err := node.lead(patience); err == nil || !strings.Contains(err.Error(), cause) {
			t.Errorf("got %v, want %q", err, cause)
		}
	}
}
