package dwcp

import "testing"

func TestOnlyWarningsLeaveANodeHealthy(t *testing.T) {
	for severity, isHealthy := range map[string]bool{"warning": true, "unknown": false} {
		client, _ := scripted(t, `200 {"is_ready": true, "modules": {"mirror": {"health": "ok"}},
			"problems": [{"severity": "`+severity+`"}]}`)
		equal(t, must(client.Health(t.Context())).IsHealthy(), isHealthy)
	}
}
