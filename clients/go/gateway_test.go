package dwcp

import (
	"errors"
	"io"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
)

const entityLine = `{"entity": "a/b", "document": {}, "token": "t"}` + "\n"

func clientOf(t *testing.T, handler http.HandlerFunc) *Client {
	server := httptest.NewServer(handler)
	t.Cleanup(server.Close)
	return &Client{URL: server.URL, RetryFor: -1}
}

// listEnd returns the error with which a list ends.
func listEnd(stream *Stream, err error) error {
	if err == nil {
		defer stream.Close()
	}
	for err == nil {
		_, err = stream.Next()
	}
	return err
}

func TestOnlyARedirectThatKeepsTheMethodIsFollowed(t *testing.T) {
	for _, status := range []int{301, 302, 303, 307, 308} {
		for _, own := range []*http.Client{nil, {}} {
			node, _ := scripted(t, "200 "+entityLine)
			client := clientOf(t, http.RedirectHandler(node.URL, status).ServeHTTP)
			client.HTTP = own
			_, err := client.Write(t.Context(), increment, "")
			equal(t, err != nil && strings.Contains(err.Error(), "redirects to "+node.URL), status < 307)
			equal(t, err == nil, status >= 307)
			must(client.Get(t.Context(), "a/b", ReadOptions{}))
		}
	}
}

func TestARedirectTakesNoTokenOutOfTLS(t *testing.T) {
	plain := clientOf(t, func(w http.ResponseWriter, r *http.Request) {
		equal(t, r.Header.Get("Authorization"), "")
		io.WriteString(w, entityLine)
	})
	proxy := httptest.NewTLSServer(http.RedirectHandler(plain.URL, http.StatusTemporaryRedirect))
	defer proxy.Close()
	client := &Client{URL: proxy.URL, HTTP: proxy.Client(), ReadToken: "secret"}
	must(client.Get(t.Context(), "a/b", ReadOptions{}))
}

func TestAForeignAnswerIsNoSuccess(t *testing.T) {
	for _, status := range []int{200, 202, 504} {
		for _, body := range []string{`{"message": "ok"}`, `{"error": {}}`, "{}", "[]", "null", "", "<p>"} {
			client := clientOf(t, func(w http.ResponseWriter, _ *http.Request) {
				w.WriteHeader(status)
				io.WriteString(w, body)
			})
			_, write := client.Write(t.Context(), increment, "")
			_, replicate := client.ReplicateLog(t.Context(), "raft", nil, LogOptions{})
			renew := NewKeys(client).Renew(t.Context(), "locks/a", 1, defaultLease)
			for _, err := range []error{write, replicate, renew, client.Evict(t.Context(), "east")} {
				equal(t, errors.Is(err, ErrOutcomeUnknown), true)
			}
			_, get := client.Get(t.Context(), "a", ReadOptions{})
			equal(t, get != nil, true)
			equal(t, errors.Is(listEnd(client.Entities(t.Context(), "")), io.EOF), false)
		}
	}
}

func TestAListNeedsItsEndMarker(t *testing.T) {
	for _, c := range []struct {
		body    string
		isWhole bool
	}{
		{entityLine + `{"end": true}` + "\n", true},
		{entityLine, false},
		{"", false},
	} {
		client := clientOf(t, func(w http.ResponseWriter, r *http.Request) {
			w.Header().Set("Content-Type", "application/x-ndjson")
			io.WriteString(w, c.body)
		})
		equal(t, listEnd(client.Entities(t.Context(), "")) == io.EOF, c.isWhole)
		page, err := client.page(t.Context(), Filter{}, QueryOptions{})
		equal(t, err == nil, c.isWhole)
		equal(t, len(page), strings.Count(c.body, entityLine))
	}
}

func TestAnAnswerAboutAnotherEntityIsRefused(t *testing.T) {
	client := clientOf(t, func(w http.ResponseWriter, r *http.Request) {
		if path := r.Header.Get("Dwcp-Path"); path != "/state/a%2F%2Fb" {
			t.Errorf("Dwcp-Path = %q", path)
		}
		io.WriteString(w, entityLine)
	})
	_, err := client.Get(t.Context(), "a//b", ReadOptions{})
	equal(t, Reason(err), "BadAnswer")
}
