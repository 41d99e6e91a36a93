//go:build live

// A Raft like NovaCron's shares these regions: it has no terms, and sends commands as JSON.

package dwcpraft

import (
	"context"
	"encoding/json"
	"io"
	"math"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"example.com/dwcp"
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
	epoch    uint64
	isLeader atomic.Bool
	applied  atomic.Uint64
	commands sync.Map // by index
}

func startTermless(t *testing.T, region string, epoch uint64, commands ...any) *termlessNode {
	node := &termlessNode{epoch: epoch}
	node.Shipper = must(raftlog.New(raftlog.Config{Client: client(region), Log: logOf(t)}, node))
	node.apply(commands...)
	go node.Ship(t.Context())
	return node
}

func (n *termlessNode) Status() raftlog.Status {
	return raftlog.Status{IsLeader: n.isLeader.Load(), Term: 1, CommitIndex: n.applied.Load(), Epoch: n.epoch}
}

func (n *termlessNode) Entry(index uint64) (raftlog.Entry, error) {
	command, isKept := n.commands.Load(index)
	if !isKept {
		return raftlog.Entry{}, raftlog.ErrNeedsSnapshot
	}
	data, err := raftlog.Canonical(command)
	return raftlog.Entry{Data: data}, err
}

func (n *termlessNode) apply(commands ...any) {
	for _, command := range commands {
		n.commands.Store(n.applied.Load()+1, command)
		n.applied.Add(1)
	}
}

// lead makes the node a leader, and confirms all that it has applied.
func (n *termlessNode) lead(timeout time.Duration) error {
	ctx, cancel := context.WithTimeout(context.Background(), timeout)
	defer cancel()
	n.isLeader.Store(true)
	return n.Confirm(ctx, n.applied.Load())
}

func TestCanonicalBytesAreTheSameOnEveryServer(t *testing.T) {
	for want, command := range map[string]any{
		`{"AtNs":9007199254740992,"Exact":"18446744073709551615","Share":0.1,"VM":"a"}`: &startVM{"a", 1 << 53, 0.1, math.MaxUint64},
		`[1,100,-0,1e+21,1e-7,{"a":null,"b":[]}]`:                                       json.RawMessage(`[1.0, 1E2, -0.0, 1000000000000000000000, 0.0000001, {"b": [], "a": null}]`),
		`{"10":"AQ==","9":null}`:                                                        map[int][]byte{9: nil, 10: {1}},
		"\"\\u003c\ufffd\"":                                                             "<\ufffd",
		`"\\ufffd"`:                                                                     `\ufffd`,
	} {
		for _, form := range []any{command, received(t, command), json.RawMessage(want)} {
			if got := string(must(raftlog.Canonical(form))); got != want {
				t.Errorf("%T gives %s, want %s", form, got, want)
			}
		}
	}
}

func TestCanonicalChangesNothingSilently(t *testing.T) {
	for _, command := range []any{
		startVM{AtNs: 1<<53 + 1}, []int64{-1 << 60}, uint64(math.MaxUint64), json.Number("0.12345678901234567890"),
		json.Number("1e-999999999"), "\\\xff", map[string]int{"\xff": 1}, json.RawMessage("\"\xff\""),
	} {
		atLeader, err := raftlog.Canonical(command)
		expectError(t, err, raftlog.ErrInexact)
		if atFollower := must(raftlog.Canonical(received(t, command))); string(atLeader) != string(atFollower) {
			t.Errorf("%s at the leader, %s at a follower", atLeader, atFollower)
		}
	}
}

func TestATermlessRaftChangesLeaderAndRegion(t *testing.T) {
	t.Parallel()
	start := startVM{"vm-17", 1_800_000_000, 0.1, 1}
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

// compactedNode has a snapshot in place of all its commands.
type compactedNode struct{ termlessNode }

func (n *compactedNode) NewestSnapshot() (raftlog.Snapshot, error) {
	return raftlog.Snapshot{Index: n.applied.Load(), Bytes: 5}, nil
}

func (n *compactedNode) OpenSnapshot(string) (io.ReadCloser, error) {
	return io.NopCloser(strings.NewReader("other")), nil
}

func (n *compactedNode) TakeSnapshot() error { return nil }

func TestATermlessSnapshotReplacesNoLogUnseen(t *testing.T) {
	t.Parallel()
	check(t, startTermless(t, "east", 0, "confirmed").lead(patience))
	for _, applied := range []uint64{1, 5} {
		stranger := &compactedNode{}
		stranger.applied.Store(applied)
		stranger.Shipper = must(raftlog.New(raftlog.Config{Client: client("east"), Log: logOf(t)}, stranger))
		go stranger.Ship(t.Context())
		eventually(t, "the refusal", func() bool {
			err := stranger.lead(100 * time.Millisecond)
			expectError(t, err, context.DeadlineExceeded)
			return strings.Contains(err.Error(), "Digests")
		})
	}
}
