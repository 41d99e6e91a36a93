package dwcp

// What programs of 0.5.0 rely on.

import (
	"context"
	"errors"
	"io"
	"net/http"
	"net/http/httptest"
	"os"
	"testing"
	"time"
)

// readSlowly reads with a Timeout of 2 s from a node that has answered once, and then takes delay.
func readSlowly(t *testing.T, redial, delay time.Duration) error {
	node := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		w.Header().Set("Dwcp-Progress-S", "1")
		if r.URL.Path == "/slow" {
			select {
			case <-time.After(delay):
			case <-r.Context().Done():
			}
		}
		io.WriteString(w, "{}")
	}))
	defer node.Close()
	client := &Client{URL: node.URL, HTTP: &http.Client{Timeout: 2 * time.Second}}
	must(client.do(t.Context(), request{path: "/status"})).Body.Close()

	response, err := client.do(t.Context(), request{path: "/slow", timeout: redial})
	if err == nil {
		response.Body.Close()
	}
	return err
}

func TestEarlierReadsEndAtTheTimeoutOfTheHTTPClient(t *testing.T) {
	t.Parallel()
	began := time.Now()

	err := readSlowly(t, 1500*time.Millisecond, time.Minute)

	if took := time.Since(began); err == nil || took > 3400*time.Millisecond || !os.IsTimeout(errors.Unwrap(err)) {
		t.Errorf("after %v: %v", took, err)
	}
}

func TestEarlierReadsHaveThatWholeTimeout(t *testing.T) {
	t.Parallel()
	if err := readSlowly(t, 1100*time.Millisecond, 1200*time.Millisecond); err != nil {
		t.Error(err)
	}
}

func TestEarlierAppendsToSilentNodesEndAtTheTimeoutOfTheHTTPClient(t *testing.T) {
	t.Parallel()
	silent := http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
		io.Copy(io.Discard, r.Body)
		select {
		case <-time.After(4 * time.Second):
		case <-r.Context().Done():
		}
	})
	first, second := httptest.NewServer(silent), httptest.NewServer(silent)
	defer first.Close()
	defer second.Close()
	client := &Client{URL: first.URL + "," + second.URL, HTTP: &http.Client{Timeout: time.Second}}
	ctx, cancel := context.WithTimeout(t.Context(), 5*time.Second)
	defer cancel()

	_, err := client.ReplicateLog(ctx, "journal", []LogEntry{{Term: 1, Index: 1}}, LogOptions{})

	if !errors.Is(err, ErrOutcomeUnknown) || ctx.Err() != nil {
		t.Errorf("%v, with the context's error %v", err, ctx.Err())
	}
}
