package dwcp

import (
	"crypto/sha256"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"time"
)

var stateSHA256 = fmt.Sprintf("%x", sha256.Sum256([]byte("state")))

func TestAnUploadIsVerifiedAndNeverSentHalfRead(t *testing.T) {
	holdsState := `200 {"last_index": 5, "snapshot": {"index": 5, "sha256": "` + stateSHA256 + `"}}`
	client, requests := scripted(t, holdsState, holdsState, `429 {"error": {"reason": "TooManyRequests"}}`)
	client.URL = goneURL() + "," + client.URL
	store := func(data string) error {
		_, err := client.StoreSnapshot(t.Context(), "r", strings.NewReader(data), SnapshotOptions{Index: 5, Term: 2})
		return err
	}

	check(t, store("state"))
	equal(t, errors.Is(store("stale"), ErrSnapshotDamaged), true)
	equal(t, Reason(store("state")), "TooManyRequests")
	equal(t, len(requests()), 3)
	equal(t, requests()[0], "/logs/r/snapshot?index=5&term=2&trim=false&wait=none [] state")
}

func TestADownloadIsVerifiedAndOutlastsTheHTTPTimeout(t *testing.T) {
	for data, want := range map[string]error{"state": nil, "stale": ErrSnapshotDamaged, "sta": io.ErrUnexpectedEOF} {
		node := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
			for _, name := range []string{"Content-Length", "DWCP-Snapshot-Index", "DWCP-Snapshot-Term", "DWCP-Log-Epoch"} {
				w.Header().Set(name, "5")
			}
			w.Header().Set("DWCP-Snapshot-SHA256", stateSHA256)
			io.WriteString(w, data)
		}))
		defer node.Close()
		client := Client{URL: node.URL, HTTP: &http.Client{Timeout: time.Nanosecond}}
		snapshot := must(client.OpenSnapshot(t.Context(), "r"))
		defer snapshot.Close()

		_, err := io.ReadFull(snapshot, make([]byte, snapshot.Bytes))

		equal(t, err, want)
	}
}

func TestFollowLogEndsWhenItCannotContinueWhatWasRead(t *testing.T) {
	page := func(previous, next string) string {
		return fmt.Sprintf(`200 {"last_index": 9, "entries": [{}], "previous_checksum": %q, "next_checksum": %q}`, previous, next)
	}
	const (
		behind = `200 {"last_index": 1, "previous_checksum": null}`
		idle   = `200 {"last_index": 9, "previous_checksum": "b"}`
		gone   = `410 {"error": {"reason": "EntriesGone"}}`
	)
	for want, answers := range map[string][]string{
		"b c EntriesGone": {behind, page("a", "b"), idle, hangUp, page("b", "c"), gone},
		"overwritten":     {page("x", "y")},
		"b overwritten":   {page("a", "b"), page("x", "y")},
		"c overwritten":   {page("a", "c"), behind},
	} {
		client, _ := scripted(t, answers...)
		var seen []string
		for page, err := range client.FollowLog(t.Context(), "r", FollowLogOptions{From: 5, Checksum: "a"}) {
			if errors.Is(err, ErrOverwritten) {
				seen = append(seen, "overwritten")
			} else {
				seen = append(seen, page.NextChecksum+Reason(err))
			}
		}
		equal(t, strings.Join(seen, " "), want)
	}
}

func TestAnAppendPassesASilentNodeButNotAnAnswer(t *testing.T) {
	for _, fault := range []string{stall, hangUp, "504 <html>"} {
		silent, _ := scripted(t, fault)
		answers := []string{`200 {"last_index": 1}`, `503 {"error": {"reason": "NotYet"}}`}
		next, requests := scripted(t, answers...)
		client := Client{URL: silent.URL + "," + next.URL, HTTP: &http.Client{Timeout: time.Second}}
		entries := []LogEntry{{Term: 1, Index: 1}}

		_, err := client.ReplicateLog(t.Context(), "r", entries, LogOptions{})
		check(t, err)
		_, err = client.ReplicateLog(t.Context(), "r", entries, LogOptions{Wait: WaitAll})

		equal(t, Reason(err), "NotYet")
		equal(t, len(requests()), len(answers))
	}
}
