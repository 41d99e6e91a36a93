//go:build live

package dwcp

import (
	"errors"
	"os"
	"path/filepath"
	"testing"
)

func TestAMoveIsOrderedFollowedAndCancelled(t *testing.T) {
	ctx := t.Context()
	folder := os.Getenv("EAST_IMAGES")
	equal(t, os.MkdirAll(folder, 0o700), nil)
	equal(t, os.WriteFile(filepath.Join(folder, "go.img"), []byte("disk"), 0o600), nil)

	waiting := must(east.StartMove(ctx, MoveOrder{Path: "go.img", To: "west", Node: "absent"}))
	for _, isDryRun := range []bool{false, true} {
		order := MoveOrder{Path: "go.img", To: "west", DryRun: isDryRun}
		move := must(east.FollowMove(ctx, must(east.StartMove(ctx, order)).ID, nil))
		equal(t, move.MoveOrder, order)
		equal(t, move.SizeBytes, 4)
		equal(t, move.SHA256 == "", isDryRun)
	}

	equal(t, len(must(east.Moves(ctx))) >= 3, true)

	last, err := east.FollowMove(ctx, waiting.ID, func(move Move) { must(east.CancelMove(ctx, move.ID)) })
	equal(t, errors.Is(err, ErrMoveFailed), true)
	equal(t, last.State, "cancelled")
	_, err = east.FollowMove(ctx, "unknown", nil)
	equal(t, Reason(err), "NotFound")
}
