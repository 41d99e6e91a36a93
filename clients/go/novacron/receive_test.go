//go:build live

package novacron

import (
	"testing"

	"example.com/dwcp"
)

func TestAWatchThatBeginsAnewYieldsOnlyWhatHasChanged(t *testing.T) {
	changes := tableChanges{documents: map[string][]byte{}, written: map[string]bool{}}
	watch := func(ids ...string) []Received {
		table := map[string]dwcp.Entity{}
		for _, id := range ids {
			table[id] = dwcp.Entity{ID: id, Document: []byte(`{"data": 1}`)}
			changes.note(id)
		}
		return changes.take(table)
	}
	watch("kept", "deleted")
	got := watch("kept", "new")
	if len(got) != 2 || got[0].Entity != "new" || got[0].IsGone || got[1].Entity != "deleted" || !got[1].IsGone {
		t.Fatalf("got %+v", got)
	}
}
