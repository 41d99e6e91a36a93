package dwcp

import "testing"

func TestRegionTagIsTheOneThatNodesExpect(t *testing.T) {
	if tag := regionTag("eu-west"); tag != "50121d09" {
		t.Fatalf("got %s", tag)
	}
}
