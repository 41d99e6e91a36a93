package dwcp

import (
	"encoding/json"
	"testing"
)

func TestAPeerIsReachedByItsLinkAndADistantRegionByARoute(t *testing.T) {
	const routed = `"regions": [{"region": "c", "state": "active", "has_route": true}]`
	const peer = `"peers": [{"region": "c", "state": "linked", "addresses": ["c:1"], "links": `
	for answer, isReached := range map[string]bool{
		routed: true,
		`"regions": [{"region": "c", "state": "active", "has_route": false}]`:     false,
		`"regions": [{"region": "c", "state": "not_replicated"}]`:                 true,
		`"peers": [{"region": "c", "state": "left", "addresses": []}], ` + routed: false,
		peer + `[{"state": "down"}]}], ` + routed:                                 false,
		peer + `[{"state": "up"}]}]`:                                              true,
	} {
		var federation Federation
		if err := json.Unmarshal([]byte("{"+answer+"}"), &federation); err != nil {
			t.Fatal(err)
		}
		if federation.reaches("c") != isReached {
			t.Errorf("%s: want %v", answer, isReached)
		}
	}
}
