package dwcp

import (
	"context"
	"net/http"
	"net/http/httptest"
	"testing"
)

func TestACallAboveTheRegionsLevelIsNotSent(t *testing.T) {
	for header, isSent := range map[string]bool{"": false, "2": false, "3": true} {
		wasSent := false
		node := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			wasSent = wasSent || r.URL.Path == "/new"
			w.Header().Set("Dwcp-Level", header)
		}))
		client := &Client{URL: node.URL}
		response, err := client.do(context.Background(), request{path: "/new", level: 3})
		if err == nil {
			response.Body.Close()
		}
		node.Close()
		if wasSent != isSent || (Reason(err) == "UpgradeAwaited") == isSent {
			t.Errorf("level %q: sent %v, error %v", header, wasSent, err)
		}
	}
}
