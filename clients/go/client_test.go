package dwcp

import (
	"context"
	"errors"
	"io"
	"net/http"
	"net/http/httptest"
	"sync/atomic"
	"testing"
)

func TestAConflictIsReturnedAfterOneRequest(t *testing.T) {
	var requests atomic.Int32
	node := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		requests.Add(1)
		w.WriteHeader(http.StatusConflict)
		_, _ = io.WriteString(w, `{"error": {"reason": "Conflict", "message": "add needs a number"}}`)
	}))
	defer node.Close()

	_, err := call[struct{}](context.Background(), &Client{URL: node.URL}, "/state", struct{}{})

	var refusal *Error
	if !errors.As(err, &refusal) || refusal.Status != http.StatusConflict || requests.Load() != 1 {
		t.Fatalf("got %v after %d requests", err, requests.Load())
	}
	if want := "dwcp: Conflict: add needs a number"; err.Error() != want {
		t.Errorf("got %q, want %q", err, want)
	}
}
