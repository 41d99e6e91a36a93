//go:build live

package novacron_test

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"maps"
	"math"
	"net/http"
	"runtime"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"example.com/dwcp"
	"example.com/dwcp/novacron"
)

// path lets a test stand between a publisher and its node.
type path func(*http.Request) (*http.Response, error)

func (p path) RoundTrip(request *http.Request) (*http.Response, error) { return p(request) }

// publishing is a publisher in east, with the states that it reads.
type publishing struct {
	*novacron.Publisher
	prefix string
	stop   func()

	mutex    sync.Mutex
	states   map[string]any
	failures []error
}

func publish(t *testing.T, config novacron.PublisherConfig, through path, states map[string]any) *publishing {
	adapterIn(t, "east", "unused", novacron.Options{})
	p := &publishing{prefix: config.Prefix, states: states}
	config.Client, config.Source = clientIn("east"), "east"
	if through != nil {
		config.Client.HTTP, config.Client.RetryFor = &http.Client{Transport: through}, time.Millisecond
	}
	config.Read = func() map[string]any {
		p.mutex.Lock()
		defer p.mutex.Unlock()
		return maps.Clone(p.states)
	}
	config.OnError = func(err error) {
		p.mutex.Lock()
		defer p.mutex.Unlock()
		p.failures = append(p.failures, err)
	}
	p.Publisher = must(novacron.NewPublisher(config))
	ctx, cancel := context.WithCancel(t.Context())
	ended := make(chan error)
	go func() { ended <- p.Run(ctx) }()
	p.stop = sync.OnceFunc(func() { cancel(); equal(t, <-ended, context.Canceled) })
	t.Cleanup(p.stop)
	return p
}

// hourly leaves all work to readings and retries.
func hourly(t *testing.T) novacron.PublisherConfig {
	return novacron.PublisherConfig{Prefix: t.Name() + "/east/host-1/", Interval: time.Hour}
}

func (p *publishing) set(states map[string]any) {
	p.mutex.Lock()
	p.states = states
	p.mutex.Unlock()
	p.Wake()
}

func (p *publishing) failure() error {
	p.mutex.Lock()
	defer p.mutex.Unlock()
	return errors.Join(p.failures...)
}

func eventually[T comparable](t *testing.T, get func() T, want T) {
	t.Helper()
	for deadline := time.Now().Add(patience); get() != want && time.Now().Before(deadline); {
		time.Sleep(20 * time.Millisecond)
	}
	equal(t, get(), want)
}

func statesIn(t *testing.T, region, prefix string) map[string]string {
	states := map[string]string{}
	for entity, err := range clientIn(region).Query(t.Context(), dwcp.Filter{Prefix: prefix}, dwcp.QueryOptions{}) {
		if state, err := novacron.StateOf(must(entity, err)); err == nil {
			states[strings.TrimPrefix(entity.ID, prefix)] = string(state.Data)
		}
	}
	return states
}

func expectInWest(t *testing.T, prefix, want string) {
	t.Helper()
	eventually(t, func() string { return fmt.Sprint(statesIn(t, "west", prefix)) }, "map["+want+"]")
}

func putInEast(t *testing.T, id, document string) {
	token := must(clientIn("east").Write(t.Context(), dwcp.Change{Entity: id, Document: json.RawMessage(document)}, ""))
	must(clientIn("east").Get(t.Context(), id, dwcp.ReadOptions{Token: token}))
}

func deleteInEast(t *testing.T, id string) {
	must(clientIn("east").Write(t.Context(), dwcp.Change{Entity: id, Delete: true}, ""))
}

func TestOddIDsArePublishedAndRemoved(t *testing.T) {
	p := publish(t, hourly(t), nil, map[string]any{"a/b": 1, "a%2Fb": 2, "..": 3, "ü ?#&": 4, "\xff": 5})
	expectInWest(t, p.prefix, "%C3%BC%20%3F%23&:4 %FF:5 ..:3 a%252Fb:2 a%2Fb:1")
	p.set(map[string]any{"a/b": 6})
	expectInWest(t, p.prefix, "a%2Fb:6")
}

func TestAStateThatCannotBeStoredHoldsUpNoOther(t *testing.T) {
	p := publish(t, hourly(t), nil, map[string]any{"bad": 1})
	expectInWest(t, p.prefix, "bad:1")
	p.set(map[string]any{"bad": math.NaN(), strings.Repeat("long", 300): 2, "good": 3})
	eventually(t, func() bool { return strings.Contains(fmt.Sprint(p.failure()), "2 of the entities") }, true)
	expectInWest(t, p.prefix+"good", ":3")
	p.set(map[string]any{"bad": math.NaN(), "good": 4})
	expectInWest(t, p.prefix, "bad:1 good:4")
}

func TestAnOutageIsMadeUpForWithoutAnotherEvent(t *testing.T) {
	var isDown atomic.Bool
	p := publish(t, hourly(t), func(request *http.Request) (*http.Response, error) {
		if isDown.Load() {
			return nil, io.ErrUnexpectedEOF
		}
		return http.DefaultTransport.RoundTrip(request)
	}, map[string]any{"deleted": 1, "changed": 1})
	expectInWest(t, p.prefix, "changed:1 deleted:1")
	isDown.Store(true)
	p.set(map[string]any{"changed": 2, "created": 2})
	eventually(t, func() bool { return strings.Contains(fmt.Sprint(p.failure()), "3 of the entities") }, true)
	isDown.Store(false)
	expectInWest(t, p.prefix, "changed:2 created:2")
}

func TestNothingPilesUpBeforeASilentNode(t *testing.T) {
	var waiting atomic.Int64
	states := map[string]any{}
	for number := range 500 {
		states[fmt.Sprint(number)] = number
	}
	p := publish(t, hourly(t), func(request *http.Request) (*http.Response, error) {
		if request.Method == http.MethodGet {
			return http.DefaultTransport.RoundTrip(request)
		}
		waiting.Add(1)
		<-request.Context().Done()
		return nil, request.Context().Err()
	}, states)
	eventually(t, waiting.Load, 32)
	before := runtime.NumGoroutine()
	for range 10_000 {
		p.Wake()
	}
	time.Sleep(100 * time.Millisecond)
	equal(t, waiting.Load(), 32)
	equal(t, runtime.NumGoroutine() < before+50, true)
}

func isHeartbeat(request *http.Request) bool {
	return strings.Contains(string(must(io.ReadAll(must(request.GetBody())))), "ttl_s")
}

func TestAWriteThatArrivesLateHidesNoLaterOne(t *testing.T) {
	for name, late := range map[string]map[string]any{"put": {"vm": 2}, "delete": {}} {
		t.Run(name, func(t *testing.T) {
			var holdsNext atomic.Bool
			held := make(chan *http.Request, 1)
			p := publish(t, hourly(t), func(request *http.Request) (*http.Response, error) {
				if request.Method == http.MethodPost && !isHeartbeat(request) && holdsNext.CompareAndSwap(true, false) {
					held <- request.Clone(t.Context())
					return nil, io.ErrUnexpectedEOF
				}
				return http.DefaultTransport.RoundTrip(request)
			}, map[string]any{"vm": 1})
			expectInWest(t, p.prefix, "vm:1")
			holdsNext.Store(true)
			p.set(late)
			request := <-held
			p.set(map[string]any{"vm": 3})
			expectInWest(t, p.prefix, "vm:3")
			p.stop()

			var answer struct{ Token dwcp.Token }
			response := must(http.DefaultTransport.RoundTrip(request))
			defer response.Body.Close()
			equal(t, json.NewDecoder(response.Body).Decode(&answer), nil)
			equal(t, response.StatusCode, http.StatusOK)
			entity := must(clientIn("west").Get(t.Context(), p.prefix+"vm", dwcp.ReadOptions{Token: answer.Token}))
			equal(t, string(must(novacron.StateOf(entity)).Data), "3")
		})
	}
}

func TestListingsCorrectWhatNoEventHasToldAndRewriteNothingElse(t *testing.T) {
	config := hourly(t)
	config.Interval = 100 * time.Millisecond
	steady := map[string]any{"started_at": nil, "tags": map[string]any{}, "bytes": 1<<62 + 1, "usage": 0.5, "name": "<ü>"}
	p := publish(t, config, nil, map[string]any{"steady": steady})
	eventually(t, func() int { return len(statesIn(t, "west", p.prefix)) }, 1)
	time.Sleep(3 * config.Interval)
	etag := func() string {
		return must(clientIn("east").Get(t.Context(), p.prefix+"steady", dwcp.ReadOptions{})).ETag
	}
	before := etag()

	p.mutex.Lock()
	p.states["unannounced"] = 1
	p.mutex.Unlock()
	expectInWest(t, p.prefix+"un", "announced:1")
	written := must(clientIn("east").Get(t.Context(), p.prefix+"unannounced", dwcp.ReadOptions{})).Document
	putInEast(t, p.prefix+"undeleted", string(written))
	deleteInEast(t, p.prefix+"unannounced")
	time.Sleep(time.Second)
	expectInWest(t, p.prefix+"un", "announced:1")
	equal(t, etag(), before)
	equal(t, p.failure(), nil)
}

func TestAPrefixMustNameItsManager(t *testing.T) {
	for _, prefix := range []string{"", "/", "vms//", "vms/east/", "vms/east//", "vms//host-1/", "vms/east/host-1"} {
		read := func() map[string]any { return nil }
		_, err := novacron.NewPublisher(novacron.PublisherConfig{Client: clientIn("east"), Source: "east", Prefix: prefix, Read: read})
		equal(t, strings.Contains(fmt.Sprint(err), "Prefix = "), true)
	}
}
