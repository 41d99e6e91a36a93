package novacron

import (
	"bytes"
	"context"
	"fmt"
	"time"

	"example.com/dwcp"
	"example.com/dwcp/raftlog"
)

// A Raft log counts from 1 whichever checkpoint it continues. So [Raft.Submit] begins it with a
// binding, a command that names the checkpoint. Neither the service nor the service log gets it.
// Other readers of Raft's commands must skip it.
//
// Two mistakes can pass this check and apply commands twice. An old Raft log may lack a binding:
// see checkUnbound. Or a node with an old Raft log joins a cluster that has applied commands. That
// node stops, but Raft may have given the others its later entries.
const (
	bindingKey    = "dwcp_checkpoint"
	bindingPrefix = `{"` + bindingKey + `":"`

	lookTimeout = 3 * time.Second // Raft must go on while DWCP is away
)

func isBinding(command []byte) bool { return bytes.HasPrefix(command, []byte(bindingPrefix)) }

// binding leaves the epoch out: checkpoints with the same commands have the same state.
func (s *source) binding() map[string]any {
	return map[string]any{bindingKey: fmt.Sprintf("%d-%x", s.config.Start.Index, s.startDigest[:])}
}

func (s *source) checkBinding(command []byte) error {
	if own, _ := raftlog.Canonical(s.binding()); !bytes.Equal(command, own) {
		return foreignRaftLog(fmt.Sprintf("it has %.60s, and this node %s", command, own))
	}
	return nil
}

func foreignRaftLog(evidence string) error {
	const remedy = "give all nodes the checkpoint that it began with, or read a new one and empty the Raft logs of all nodes"
	return fmt.Errorf("novacron: the Raft log does not continue config.Start (%s): %s: %w", evidence, remedy, raftlog.ErrDiverged)
}

// bind submits the binding if Raft's log may be empty. It returns false if this node does not lead.
func (s *source) bind(ctx context.Context) bool {
	s.submittingBinding.Lock()
	defer s.submittingBinding.Unlock()
	if s.hasApplied() {
		return true
	}
	term, isLeader := s.node.GetState()
	if !isLeader || s.boundTerm != nil && *s.boundTerm == term {
		return isLeader
	}
	// Once commands have been shipped, Raft's log has begun, and a binding would come too late.
	page, err := s.look(ctx, s.config.Start.Index+1)
	if dwcp.Reason(err) == "NotFound" || err == nil && page.LastIndex <= s.config.Start.Index {
		_, term, isLeader = s.node.Submit(s.binding())
	}
	if isLeader {
		s.boundTerm = &term
	}
	return isLeader
}

// checkUnbound judges a Raft log by its first command. It has no binding if a call of node.Submit
// began it, or if release 0.6.0 stored it.
func (s *source) checkUnbound(first []byte) error {
	start := s.config.Start
	if start.Index == 0 {
		return nil // nothing can be applied twice, and the shipper compares the logs
	}
	page, err := s.look(context.Background(), start.Index+1)
	if err == nil && page.Epoch == start.Epoch && len(page.Entries) > 0 {
		if !bytes.Equal(page.Entries[0].Data, s.startDigest.after(first).frame(first)) {
			return foreignRaftLog(fmt.Sprintf("entry %d of the service log is not its first command", start.Index+1))
		}
		return nil
	}
	s.config.Logger.Warn("cannot tell whether the Raft log continues the checkpoint: it did not begin with Raft.Submit of this release", "error", err)
	return nil
}

// look reads the service log. Entries that a snapshot has replaced leave the page empty.
func (s *source) look(ctx context.Context, from uint64) (dwcp.LogPage, error) {
	ctx, cancel := context.WithTimeout(ctx, lookTimeout)
	defer cancel()
	page, err := s.config.Client.ReadLog(ctx, "", s.config.Log, from)
	if dwcp.Reason(err) == "EntriesGone" {
		return page, nil
	}
	return page, err
}
