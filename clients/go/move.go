package dwcp

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"
)

const movePoll = 200 * time.Millisecond

// MoveOrder names an image, or the QMP socket of a running guest, and where it goes.
type MoveOrder struct {
	Path       string `json:"path"`                  // below the node's move.folder
	To         string `json:"to"`                    // a region
	Node       string `json:"node,omitempty"`        // if that region has several
	TargetPath string `json:"target_path,omitempty"` // empty means Path
	DryRun     bool   `json:"dry_run,omitempty"`     // only check both ends
	SlowDown   bool   `json:"slow_down,omitempty"`   // throttle a guest that outruns the link
}

// Move is what the source's node knows of a move.
type Move struct {
	MoveOrder
	ID       string
	State    string // queued, waiting, moving, checking, done, failed or cancelled
	Phase    string // of a guest: check, disks, memory, switchover, handover, arrived, undo or stayed
	Reason   string // why it waits or has failed
	Warnings []string
	SHA256   string // of an image
	Breaks   int    // of the link

	SizeBytes        int64    `json:"size_bytes"`
	DoneBytes        int64    `json:"done_bytes"`
	SentBytes        int64    `json:"sent_bytes"`
	IsGiven          bool     `json:"is_given"` // the guest is the target's, and cannot be called back
	DurationSeconds  float64  `json:"duration_s"`
	RemainingSeconds *float64 `json:"remaining_s"` // nil if not known
	PauseSeconds     *float64 `json:"pause_s"`     // of a guest that has arrived; nil if not known
}

// ErrMoveFailed matches the error of a move that has failed or was cancelled.
var ErrMoveFailed = errors.New("dwcp: the move did not succeed")

// StartMove orders a move, or returns the one that is under way with the same order.
//
// Files and guests belong to one host, so all calls about moves need a Client with a single URL.
func (c *Client) StartMove(ctx context.Context, order MoveOrder) (Move, error) {
	return askHost[Move](ctx, c, request{path: "/moves", body: order})
}

// Moves returns the moves that the node remembers, the oldest first.
func (c *Client) Moves(ctx context.Context) ([]Move, error) {
	answer, err := askHost[struct{ Moves []Move }](ctx, c, request{path: "/moves", isIdempotent: true})
	return answer.Moves, err
}

// FollowMove waits for the end of a move, and returns the last that it heard. onProgress may be nil.
// The move goes on if the context ends. The reason NotFound means that the node has forgotten the
// move, as it does with images when it restarts: order it again.
func (c *Client) FollowMove(ctx context.Context, id string, onProgress func(Move)) (Move, error) {
	var move Move
	for {
		moves, err := c.Moves(ctx)
		if err != nil {
			return move, err
		}
		index := slices.IndexFunc(moves, func(known Move) bool { return known.ID == id })
		if index < 0 {
			return move, &Error{Reason: "NotFound", Message: "the node knows no move " + id}
		}
		move = moves[index]
		switch move.State {
		case "done":
			return move, nil
		case "failed", "cancelled":
			return move, fmt.Errorf("%w: %s", ErrMoveFailed, cmp.Or(move.Reason, move.State))
		}
		if onProgress != nil {
			onProgress(move)
		}
		if err := sleep(ctx, movePoll); err != nil {
			return move, err
		}
	}
}

// CancelMove ends a move. It fails for a guest that was handed over.
func (c *Client) CancelMove(ctx context.Context, id string) (Move, error) {
	return askHost[Move](ctx, c, request{path: "/moves/cancel", body: object{"id": id}})
}

func askHost[T any](ctx context.Context, c *Client, r request) (answer T, err error) {
	if len(c.urls()) > 1 {
		return answer, fmt.Errorf("dwcp: URL %q: for moves, name only the node that has the image or guest", c.URL)
	}
	return ask[T](ctx, c, r)
}
