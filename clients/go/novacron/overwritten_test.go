//go:build live

package novacron

import (
	"errors"
	"os"
	"testing"
	"time"

	"example.com/dwcp"
)

func TestAMissingWriteIsReportedOnceItIsDue(t *testing.T) {
	for age, isReported := range map[time.Duration]bool{0: false, 2 * appliedWithin: true} {
		var reported error
		publisher, _ := NewPublisher(PublisherConfig{
			Client: &dwcp.Client{URL: os.Getenv("EAST_URL")}, Source: "east", Prefix: "overwritten/east/host-1/",
			Read: func() map[string]any { return nil }, OnError: func(err error) { reported = err },
		})
		publisher.published["overwritten/east/host-1/vm"] = publication{[]byte(`{"data": 1}`), time.Now().Add(-age)}

		err := publisher.listIfDue(t.Context())

		// The listing may only lag, so the entity must still be deleted.
		changes, _ := publisher.changesTo(nil)
		if err != nil || errors.Is(reported, ErrOverwritten) != isReported || len(changes) != 1 || !changes[0].Delete {
			t.Fatalf("after %s: got %v, %v and %+v", age, err, reported, changes)
		}
	}
}
