package dwcpraft

import (
	"errors"
	"testing"

	"example.com/dwcp"
)

func TestAnEmptySnapshotOverAGapIsNotRestored(t *testing.T) {
	log := dwcp.LogSummary{LastIndex: 20, Snapshot: &dwcp.LogSnapshot{Index: 20}, Covered: &dwcp.CoveredLog{HasGap: true}}
	if err := replay(t.Context(), Config{}, log, nil); !errors.Is(err, ErrEmptySnapshot) {
		t.Errorf("got %v, want %v", err, ErrEmptySnapshot)
	}
}
