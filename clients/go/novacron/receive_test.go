//go:build live

package novacron

import (
	"testing"

	"example.com/dwcp"
)

func TestAWatchThatBeginsAnewYieldsOnlyWhatHasChanged(t *testing.T) {
	changes := newTableChanges()
	watch := func(ids ...string) []dwcp.Entity {
		table := map[string]dwcp.Entity{}
		for _, id := range ids {
			table[id] = dwcp.Entity{ID: id, Document: []byte(`{"data": 1}`)}
			changes.note(id)
		}
		return changes.take(table)
	}
	watch("kept", "deleted")
	got := watch("kept", "new")
	if len(got) != 2 || got[0].ID != "new" || got[0].Deleted() || got[1].ID != "deleted" || !got[1].Deleted() {
		t.Fatalf("got %+v", got)
	}
}
