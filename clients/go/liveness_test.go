package dwcp

import (
	"context"
	"errors"
	"io"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"
)

// announcing starts a node that answers probes, and promises a line every 0.1 s.
func announcing(t *testing.T, serve http.HandlerFunc) string {
	node := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		w.Header().Set("Dwcp-Progress-S", "0.1")
		if r.URL.Path != "/ready" {
			serve(w, r)
		}
	}))
	t.Cleanup(node.Close)
	return node.URL
}

func TestASilentNodeIsLeftAndAvoidedAndOnlySafeWritesAreResent(t *testing.T) {
	t.Parallel()
	silent, requests := scripted(t, stall)
	var count atomic.Int32
	healthy := announcing(t, func(w http.ResponseWriter, r *http.Request) {
		if count.Add(1) <= 2 {
			w.WriteHeader(http.StatusServiceUnavailable)
			io.WriteString(w, noOwner[4:])
		} else {
			io.WriteString(w, stored[4:])
		}
	})
	client := &Client{URL: silent.URL + "," + healthy}
	ctx, cancel := context.WithTimeout(t.Context(), answerTimeout)
	defer cancel()
	unsafe := make(chan error, 1)
	go func() {
		_, err := call[object](ctx, client, "/federation/release", object{})
		unsafe <- err
	}()

	must(client.Write(ctx, increment, ""))

	err := <-unsafe
	equal(t, errors.Is(err, errSilent) && errors.Is(err, ErrOutcomeUnknown), true)
	equal(t, count.Load(), 3)
	equal(t, strings.Count(strings.Join(requests(), ""), "/state"), 1)
}

func TestARetryTakesNoIdleConnectionToASilentNodeBehindABalancer(t *testing.T) {
	for _, call := range []struct {
		request
		httpTimeout time.Duration
	}{{}, {httpTimeout: time.Minute}, {request: request{body: object{}, isIdempotent: true}}} {
		r := call.request
		var dead sync.Map // the client's ports
		var lost atomic.Int32
		var opened, answered sync.WaitGroup
		balancer := announcing(t, func(w http.ResponseWriter, r *http.Request) {
			io.Copy(io.Discard, r.Body)
			if r.URL.Path == "/open" {
				dead.Store(r.RemoteAddr, true)
				opened.Done()
				opened.Wait()
			} else if _, isDead := dead.Load(r.RemoteAddr); isDead {
				lost.Add(1)
				<-r.Context().Done()
			}
		})
		client := &Client{URL: balancer, HTTP: &http.Client{Transport: &http.Transport{}, Timeout: call.httpTimeout}}
		ctx, cancel := context.WithTimeout(t.Context(), answerTimeout)
		defer cancel()
		opened.Add(2)
		answered.Add(2)
		for range 2 {
			go func() {
				defer answered.Done()
				must(client.do(ctx, request{path: "/open"})).Body.Close()
			}()
		}
		answered.Wait()
		r.path, r.timeout = "/state", tick

		response, err := client.do(ctx, r)

		if err != nil || lost.Load() != 1 {
			t.Errorf("body %v: %d attempts were lost: %v", r.body, lost.Load(), err)
			continue
		}
		response.Body.Close()
	}
}

func TestASlowNodeKeepsItsRequest(t *testing.T) {
	t.Parallel()
	slow := announcing(t, func(w http.ResponseWriter, r *http.Request) {
		time.Sleep(silentTime + time.Second)
		io.WriteString(w, stored[4:])
	})
	limited := &http.Client{Transport: &http.Transport{MaxConnsPerHost: 1}}
	client := &Client{URL: slow + "," + announcing(t, http.NotFound), HTTP: limited}

	must(client.Write(t.Context(), increment, ""))
}

func TestALiveQueryIsNotCurrentUntilTheNextNodeConfirmsIt(t *testing.T) {
	serve := func(w http.ResponseWriter, r *http.Request) {
		io.WriteString(w, `{"elapsed_s": 0, "current_for_s": 60} {"position": "p", "caught_up": true}`)
		w.(http.Flusher).Flush()
		<-r.Context().Done()
	}
	ctx, cancel := context.WithTimeout(t.Context(), answerTimeout)
	defer cancel()
	var live LiveQuery
	var wasBlind atomic.Bool
	var once sync.Once
	second := announcing(t, func(w http.ResponseWriter, r *http.Request) {
		once.Do(func() { wasBlind.Store(!live.IsCurrent()) })
		serve(w, r)
	})
	live.OnChange = func(map[string]Entity) {
		equal(t, live.IsCurrent(), true)
		if wasBlind.Load() {
			cancel()
		}
	}

	err := (&Client{URL: announcing(t, serve) + "," + second}).FollowQuery(ctx, &live)

	equal(t, errors.Is(err, context.Canceled), true)
	equal(t, live.IsCurrent(), false)
}

func TestAConfirmationCountsFromWhenItWasSent(t *testing.T) {
	connection := currency{began: time.Now().Add(-time.Minute)}
	connection.confirm(2*time.Second, 5*time.Second)
	equal(t, connection.isCurrent(), false)
	connection.confirm(time.Minute, 5*time.Second)
	equal(t, connection.isCurrent(), true)
}

func TestOnlyLeasesThatNeedItAreRenewedEarly(t *testing.T) {
	equal(t, renewalInterval(defaultLease, 0), minRenewalInterval)
	equal(t, renewalInterval(defaultLease, 2*time.Second), 5*time.Second)
	equal(t, renewalInterval(time.Minute, 0), 10*time.Second)
	equal(t, renewalInterval(6*time.Second, 0), time.Second)
}

func TestALockIsReleasedEvenIfTheContextOfUnlockHasEnded(t *testing.T) {
	client, requests := scripted(t, `200 {"session": 1}`, `200 {"value": "", "version": 7}`)
	lock := must(NewKeys(client).TryLock(t.Context(), "a", LockOptions{}))

	_ = lock.Unlock(lock.Context())

	for began := time.Now(); len(requests()) < 3 && time.Since(began) < answerTimeout; {
		time.Sleep(firstPause)
	}
	equal(t, strings.Contains(strings.Join(requests(), ""), `"expected":7`), true)
}

func TestAQueryWithoutOnChangeIsRefused(t *testing.T) {
	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	err := (&Client{URL: "http://127.0.0.1:1"}).FollowQuery(ctx, &LiveQuery{})
	if err == nil || !strings.Contains(err.Error(), "OnChange is nil") {
		t.Fatal(err)
	}
}
