package dwcp

import (
	"errors"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
)

func TestABearerTokenIsStrippedOrRefusedBeforeSending(t *testing.T) {
	sent := make(chan string, 8)
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		sent <- r.Header.Get("Authorization")
		_, _ = w.Write([]byte(`{"token": "", "document": {}}`))
	}))
	defer server.Close()
	client := &Client{URL: server.URL, ReadToken: "s3cret\n", WriteToken: "s3cret\nmore"}

	must(client.Get(t.Context(), "vm-1", ReadOptions{}))
	if header := <-sent; header != "Bearer s3cret" {
		t.Errorf("sent %q", header)
	}
	_, err := client.Write(t.Context(), Change{Entity: "vm-1", Document: map[string]any{}}, "")
	if err == nil || !strings.Contains(err.Error(), "U+000A") || strings.Contains(err.Error(), "s3cret") {
		t.Errorf("got %v", err)
	}
	if errors.Is(err, ErrOutcomeUnknown) || len(sent) > 0 {
		t.Errorf("the write may have been sent: %v", err)
	}
}
