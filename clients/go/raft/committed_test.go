//go:build live

package dwcpraft

import (
	"context"
	"fmt"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"example.com/dwcp"
	"example.com/dwcp/novacron"
	"example.com/dwcp/raftlog"
)

type consensusLog struct {
	Term, Index uint64
	Type        string
	Data        []byte
}

func logsOf(first, last, term uint64) (logs []consensusLog) {
	for index := first; index <= last; index++ {
		logs = append(logs, consensusLog{term, index, "command", fmt.Append(nil, index)})
	}
	return logs
}

func TestReplicateLogsReplacesNoEntry(t *testing.T) {
	t.Parallel()
	log, east := "committed", client("east")
	replicate := func(logs []consensusLog) error {
		config := novacron.Config{Client: east, Log: log, Wait: 50 * time.Second, EntityOf: func(string, []byte) string { return "" }}
		return must(novacron.New[consensusLog](config)).ReplicateLogs(t.Context(), logs, []string{"west"})
	}
	eventually(t, "the first entries", func() bool { return replicate(logsOf(1, 1_200, 2)) == nil })
	before := must(east.DescribeLog(t.Context(), log))
	for name, logs := range map[string][]consensusLog{
		"a later term":    logsOf(1, 1, 3),
		"an earlier term": logsOf(1, 1, 1),
		"other data":      {{2, 5, "command", nil}},
		"a later page":    append(logsOf(1, 1_199, 2), logsOf(1_200, 1_300, 3)...),
	} {
		if reason := dwcp.Reason(replicate(logs)); reason != "EntryMismatch" && reason != "StaleTerm" {
			t.Fatalf("%s: got %q", name, reason)
		}
	}
	check(t, replicate(logsOf(1, 10, 2)))
	if after := must(east.DescribeLog(t.Context(), log)); after.Checksum != before.Checksum {
		t.Fatalf("%+v became %+v", before, after)
	}
	check(t, replicate(append(logsOf(1_100, 1_201, 2), logsOf(1_202, 1_202, 3)...)))

	var rivals sync.WaitGroup
	var successes atomic.Int64
	for term := range uint64(6) {
		rivals.Add(1)
		go func() {
			defer rivals.Done()
			if replicate(logsOf(1_203, 1_203, 3+term)) == nil {
				successes.Add(1)
			}
		}()
	}
	rivals.Wait()
	if successes.Load() != 1 {
		t.Fatalf("%d different entries were confirmed for one index", successes.Load())
	}

	overwritten := must(east.ReplicateLog(t.Context(), log, []dwcp.LogEntry{{Term: 9, Index: 7}}, dwcp.LogOptions{}))
	if overwritten.LastIndex != 7 {
		t.Fatalf("a later leader left %+v", overwritten)
	}
}

// termedNode has the same first command as any other, and then commands of its own term.
type termedNode struct {
	*raftlog.Shipper
	term      uint64
	committed atomic.Uint64
}

func (n *termedNode) Status() raftlog.Status {
	return raftlog.Status{IsLeader: true, Term: n.term, CommitIndex: n.committed.Load(), LastIndex: n.committed.Load()}
}

func (n *termedNode) Entry(index uint64) (raftlog.Entry, error) {
	if index == 1 {
		return raftlog.Entry{Term: 1}, nil
	}
	return raftlog.Entry{Term: n.term}, nil
}

func (n *termedNode) commit(t *testing.T) error {
	ctx, cancel := context.WithTimeout(t.Context(), patience)
	defer cancel()
	return n.Confirm(ctx, n.committed.Add(1))
}

func TestASecondClusterReplacesNoConfirmedCommand(t *testing.T) {
	t.Parallel()
	first, second := &termedNode{term: 2}, &termedNode{term: 3}
	for _, node := range []*termedNode{first, second} {
		node.Shipper = must(raftlog.New(raftlog.Config{Client: client("east"), Log: logOf(t)}, node))
		go node.Ship(t.Context())
		check(t, node.commit(t))
	}
	check(t, first.commit(t))

	expectError(t, second.commit(t), ErrDiverged)
}
