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
	"os"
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

// hourly leaves all work to events and retries.
func hourly(t *testing.T) novacron.PublisherConfig {
	return novacron.PublisherConfig{Prefix: t.Name() + "/", Interval: time.Hour}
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
	for deadline := time.Now().Add(20 * time.Second); get() != want && time.Now().Before(deadline); {
		time.Sleep(20 * time.Millisecond)
	}
	equal(t, get(), want)
}

func statesIn(t *testing.T, region, prefix string) map[string]string {
	states := map[string]string{}
	for entity, err := range clientIn(region).Query(t.Context(), dwcp.Filter{Prefix: prefix}, dwcp.QueryOptions{}) {
		state, _ := novacron.StateOf(must(entity, err))
		states[strings.TrimPrefix(entity.ID, prefix)] = string(state.Data)
	}
	return states
}

func expectInWest(t *testing.T, prefix, want string) {
	t.Helper()
	eventually(t, func() string { return fmt.Sprint(statesIn(t, "west", prefix)) }, "map["+want+"]")
}

func putInEast(t *testing.T, id string) {
	token := must(clientIn("east").Write(t.Context(), dwcp.Change{Entity: id, Document: map[string]int{"data": 0}}, ""))
	must(clientIn("east").Get(t.Context(), id, dwcp.ReadOptions{Token: token}))
}

func TestTheGuidesListenerFollowsAMoveBetweenClusters(t *testing.T) {
	adapterIn(t, "east", "unused", novacron.Options{})
	defer func(prefix string) { VMPrefix = prefix }(VMPrefix)
	managerIn := func(cluster string) *VMManager {
		t.Setenv("DWCP_URL", os.Getenv(strings.ToUpper(cluster)+"_URL"))
		t.Setenv("CLUSTER_ID", cluster)
		VMPrefix = "moved/" + cluster + "/"
		manager := &VMManager{vms: map[string]*VM{}}
		publishVMs(t.Context(), manager)
		return manager
	}
	east, west := managerIn("east"), managerIn("west")
	expect := func(want string) {
		t.Helper()
		for _, region := range []string{"east", "west"} {
			eventually(t, func() (shown string) {
				states := statesIn(t, region, "moved/")
				for _, cluster := range []string{"east", "west"} {
					var state vmState
					if json.Unmarshal([]byte(states[cluster+"/vm-1"]), &state) == nil {
						shown += fmt.Sprintf("[%s %s %s]", cluster, state.Node, state.State)
					}
				}
				return shown
			}, want)
		}
	}
	east.put("vm-1", "host-1", "stopped")
	east.put("vm-1", "host-1", "running")
	expect("[east host-1 running]")
	east.put("vm-1", "host-2", "running")
	expect("[east host-2 running]")
	west.put("vm-1", "host-3", "running")
	east.delete("vm-1")
	expect("[west host-3 running]")

	nova := components{adapter: adapterIn(t, "west", "unused", novacron.Options{})}
	message := StateSyncMessage{Type: StateMessageTypeSynchronization, SourceCluster: "local", TargetCluster: "east", VMID: "vm-1"}
	equal(t, nova.send(t.Context(), &message), nil)

	west.delete("vm-1")
	expect("")
	west.put("vm-1", "host-3", "running")
	expect("[west host-3 running]")
}

func TestAPublisherRemovesOnlyItsOwnLeftoversAtItsStart(t *testing.T) {
	config := hourly(t)
	config.Prefix += "east/"
	for _, id := range []string{"east/gone", "east/stale", "east/host-2/kept", "east-2/kept", "vm-of-a-message"} {
		putInEast(t, t.Name()+"/"+id)
	}
	publish(t, config, nil, map[string]any{"stale": 1})
	expectInWest(t, t.Name()+"/", "east-2/kept:0 east/host-2/kept:0 east/stale:1 vm-of-a-message:0")
}

func TestLeftoversAreFoundBeyondTheFirstPage(t *testing.T) {
	config, changes := hourly(t), []dwcp.Change{}
	for number := range 1000 {
		changes = append(changes, dwcp.Change{Entity: fmt.Sprint(config.Prefix, "a/", number), Document: vmInfo{}})
	}
	body := strings.NewReader(string(must(json.Marshal(map[string]any{"changes": changes}))))
	must(http.Post(clientIn("east").URL+"/state", "application/json", body)).Body.Close()
	putInEast(t, config.Prefix+"z")
	count := func() int { return len(statesIn(t, "east", config.Prefix)) }
	eventually(t, count, 1001)
	publish(t, config, nil, nil)
	eventually(t, count, 1000)
	equal(t, len(statesIn(t, "east", config.Prefix+"z")), 0)
}

func TestOddIDsArePublishedAndRemovedAfterARestart(t *testing.T) {
	first := publish(t, hourly(t), nil, map[string]any{"a/b": 1, "a%2Fb": 2, "..": 3, "ü ?#&": 4, "\xff": 5})
	expectInWest(t, first.prefix, "%C3%BC%20%3F%23&:4 %FF:5 ..:3 a%252Fb:2 a%2Fb:1")
	first.stop()
	publish(t, hourly(t), nil, map[string]any{"a/b": 6})
	expectInWest(t, first.prefix, "a%2Fb:6")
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
	eventually(t, func() bool { return strings.Contains(fmt.Sprint(p.failure()), "listing") }, true)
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

func TestAWriteThatArrivesLateHidesNoLaterOne(t *testing.T) {
	for name, late := range map[string]map[string]any{"put": {"vm": 2}, "delete": {}} {
		t.Run(name, func(t *testing.T) {
			var holdsNext atomic.Bool
			held := make(chan *http.Request, 1)
			p := publish(t, hourly(t), func(request *http.Request) (*http.Response, error) {
				if request.Method == http.MethodPost && holdsNext.CompareAndSwap(true, false) {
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
	must(clientIn("east").Write(t.Context(), dwcp.Change{Entity: p.prefix + "unannounced", Delete: true}, ""))
	must(clientIn("east").Write(t.Context(), dwcp.Change{Entity: p.prefix + "unknown", Document: vmInfo{}}, ""))
	time.Sleep(3 * config.Interval)
	expectInWest(t, p.prefix+"un", "announced:1")
	equal(t, etag(), before)
	equal(t, p.failure(), nil)
}

func TestAPrefixMustNameItsManager(t *testing.T) {
	for _, prefix := range []string{"", "/", "vms//", "vms/east"} {
		read := func() map[string]any { return nil }
		_, err := novacron.NewPublisher(novacron.PublisherConfig{Client: clientIn("east"), Source: "east", Prefix: prefix, Read: read})
		equal(t, strings.Contains(fmt.Sprint(err), "Prefix = "), true)
	}
}
