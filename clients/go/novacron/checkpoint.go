package novacron

import (
	"context"
	"errors"
	"fmt"
	"io"

	"example.com/dwcp"
)

var errLogChanged = errors.New("novacron: the log changed while it was read, or has foreign entries: repeat the call with a new service")

// Checkpoint is the state at the end of a log, from which a new cluster continues it. Give all
// nodes the same one at every start, for as long as they keep their Raft log. It can be stored as JSON.
type Checkpoint struct {
	Epoch, Index uint64
	Snapshot     []byte
}

// ReadCheckpoint replays a log into an empty service; give [NewRaft] another one. The client's
// region must be the log's origin, as it is after [dwcp.Client.Promote].
func ReadCheckpoint(ctx context.Context, client *dwcp.Client, name string, service Service) (Checkpoint, error) {
	log, err := describeOwn(ctx, client, name)
	if err != nil {
		return Checkpoint{}, err
	}
	replay := replay{client: client, name: name, service: service}
	if log.Snapshot != nil {
		err = replay.loadSnapshot(ctx)
	}
	for err == nil && replay.index < log.LastIndex {
		err = replay.applyPage(ctx)
	}
	if err != nil {
		return Checkpoint{}, err
	}
	state, err := service.Snapshot()
	if err != nil {
		return Checkpoint{}, err
	}
	return Checkpoint{Epoch: log.Epoch, Index: replay.index, Snapshot: replay.history.frame(state)}, nil
}

func describeOwn(ctx context.Context, client *dwcp.Client, name string) (dwcp.LogSummary, error) {
	federation, err := client.Federation(ctx)
	if err != nil {
		return dwcp.LogSummary{}, err
	}
	log, err := client.DescribeLog(ctx, name)
	switch {
	case err != nil:
	case log.Origin != federation.Region || log.SupersededBy != nil:
		err = fmt.Errorf("novacron: %s is not the origin of %q: run `dwcp log promote` first", federation.Region, name)
	case log.Incomplete != nil:
		const remedy = "upgrade the nodes, or run `dwcp log promote` with --force"
		err = fmt.Errorf("novacron: %q stops at an %w: %s", name, dwcp.ErrUnknownSchema, remedy)
	}
	return log, err
}

type replay struct {
	client  *dwcp.Client
	name    string
	service Service
	index   uint64
	history digest
}

func (r *replay) loadSnapshot(ctx context.Context) error {
	snapshot, err := r.client.OpenSnapshot(ctx, r.name)
	if err != nil {
		return err
	}
	defer snapshot.Close()
	stored, err := io.ReadAll(snapshot)
	if err != nil {
		return err
	}
	history, state, err := unframe(stored)
	if err != nil {
		return err
	}
	r.index, r.history = snapshot.Index, history
	return r.service.Restore(state)
}

func (r *replay) applyPage(ctx context.Context) error {
	page, err := r.client.ReadLog(ctx, "", r.name, r.index+1)
	if err != nil {
		return err
	}
	if len(page.Entries) == 0 {
		return errLogChanged
	}
	for _, entry := range page.Entries {
		history, command, err := unframe(entry.Data)
		if err != nil {
			return err
		}
		if history != r.history.after(command) {
			return errLogChanged
		}
		r.service.Apply(command)
		r.index, r.history = entry.Index, history
	}
	return nil
}
