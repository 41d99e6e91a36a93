package dwcp

import (
	"encoding/json"
	"strings"
	"testing"
)

func TestAPeerIsReachedByItsLinkAndADistantRegionByARoute(t *testing.T) {
	const routed = `"regions": [{"region": "c", "state": "active", "has_route": true}]`
	const peer = `"peers": [{"region": "c", "state": "linked", "addresses": ["c:1"], "links": `
	for answer, isReached := range map[string]bool{
		routed: true,
		`"regions": [{"region": "c", "state": "active", "has_route": false}]`:       false,
		`"regions": [{"region": "c", "state": "not_replicated"}]`:                   true,
		`"peers": [{"region": "c", "state": "left", "addresses": []}], ` + routed:   false,
		`"peers": [{"region": "c", "state": "linked", "addresses": []}], ` + routed: true,
		peer + `[{"state": "down"}]}], ` + routed:                                   false,
		peer + `[{"state": "up"}]}]`:                                                true,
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

func TestConnectTentativelyJoinsPlainlyAtAnOlderNode(t *testing.T) {
	client, requests := scripted(t, `400 {"error": {"reason": "InvalidChange"}}`, `200 {"in": "east", "region": "north", "state": "linked"}`)

	check(t, client.ConnectTentatively(t.Context(), "north", "north.example:7400"))

	equal(t, strings.Replace(requests()[0], `"is_tentative":true,`, "", 1), requests()[1])
	equal(t, requests()[0] != requests()[1], true)
}
