package dwcp

import (
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"net/http"
	"net/http/httptest"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"
)

const (
	hangUp  = "hang up"
	stall   = "stall"
	stored  = `200 {"token": "t"}`
	keyLost = `400 {"error": {"reason": "InvalidChange", "message": "guarded = True: send one of the headers"}}`
	noOwner = `503 {"error": {"reason": "PartitionNotHeld"}}`
	expired = `409 {"error": {"reason": "SessionExpired"}}`
)

var increment = Change{Entity: "vm", Add: map[string]float64{"/n": 1}}

// scripted starts a node that gives these answers in turn, and then repeats the last.
// Probes take no turn, unless it is silent from the start.
// The function returns each request's URL, idempotency key and body.
func scripted(t *testing.T, answers ...string) (*Client, func() []string) {
	var mutex sync.Mutex
	var requests []string
	node := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.URL.Path == "/ready" && answers[0] != stall {
			return
		}
		body, _ := io.ReadAll(r.Body)
		mutex.Lock()
		answer := answers[min(len(requests), len(answers)-1)]
		requests = append(requests, fmt.Sprintf("%s [%s] %s", r.URL, r.Header.Get("Idempotency-Key"), body))
		mutex.Unlock()
		switch answer {
		case hangUp:
			panic(http.ErrAbortHandler)
		case stall:
			<-r.Context().Done()
		default:
			w.WriteHeader(must(strconv.Atoi(answer[:3])))
			io.WriteString(w, answer[4:])
		}
	}))
	t.Cleanup(node.Close)
	return &Client{URL: node.URL}, func() []string {
		mutex.Lock()
		defer mutex.Unlock()
		return slices.Clone(requests)
	}
}

func goneURL() string {
	node := httptest.NewServer(nil)
	node.Close()
	return node.URL
}

func TestAWriteIsRetriedUnderOneKey(t *testing.T) {
	client, requests := scripted(t, hangUp, "502 <html>", noOwner, `200 {"tok`, stored)
	equal(t, must(client.Write(t.Context(), increment, "")), "t")
	must(client.Write(t.Context(), increment, ""))
	equal(t, len(requests()), 6)
	equal(t, len(slices.Compact(requests())), 2)
}

func TestAReadIsRetriedAtASingleAddress(t *testing.T) {
	client, requests := scripted(t, hangUp, "502 <html>", noOwner, `200 {"entity": "vm"}`)
	must(client.Entities(t.Context(), "")).Close()
	equal(t, len(requests()), 4)
}

func TestAResumedTableNamesItsIDsWhileTheyFit(t *testing.T) {
	live := LiveQuery{table: map[string]Entity{"a &b": {}}}
	equal(t, live.holdsHeader().Get("Dwcp-Holds"), "count=1&id=a+%26b")
	for n := range 1000 {
		live.table[strconv.Itoa(n)] = Entity{}
	}
	equal(t, len(live.holdsHeader()), 0)
}

func TestSubmitTellsAnUnreviewedWrite(t *testing.T) {
	client, _ := scripted(t, stored, `200 {"token": "t", "unreviewed": [0]}`)
	for _, isUnreviewed := range []bool{false, true} {
		equal(t, must(client.Submit(t.Context(), increment, WriteOptions{})), WriteResult{"t", isUnreviewed})
	}
}

func TestAWriteIsNotRepeatedWhereItCouldCountTwice(t *testing.T) {
	// On a reused connection it is net/http that repeats the request.
	for _, isReused := range []bool{false, true} {
		for _, faults := range [][]string{{keyLost, hangUp}, {hangUp, keyLost}} {
			client, requests := scripted(t, stored, faults[0], faults[1], stored)
			client.URL += "," + client.URL
			must(client.Write(t.Context(), increment, ""))
			if !isReused {
				http.DefaultClient.CloseIdleConnections()
			}
			_, err := client.Write(t.Context(), increment, "")
			equal(t, errors.Is(err, ErrOutcomeUnknown), true)
			equal(t, len(requests()), 3)
		}
	}
}

func TestAnAutomaticKeyIsDroppedOnlyWhileNothingIsStored(t *testing.T) {
	for first, isDropped := range map[string]bool{noOwner: true, hangUp: false} {
		client, requests := scripted(t, first, `503 {"error": {"reason": "NotYet"}}`, stored)
		must(client.Write(t.Context(), increment, ""))
		equal(t, strings.HasPrefix(requests()[2], "/state []"), isDropped)
	}
}

func TestAWriteWithoutItsKeyWaitsForABacklog(t *testing.T) {
	behind := `503 {"error": {"reason": "NotYet"}}`
	client, requests := scripted(t, behind, behind, behind, stored)
	must(client.Write(t.Context(), increment, ""))
	equal(t, len(requests()), 4)
}

func TestAWriteThatWasNeverTakenIsKnownToBeUnapplied(t *testing.T) {
	busy, _ := scripted(t, noOwner)
	for _, url := range []string{busy.URL, goneURL(), "no-scheme"} {
		_, err := (&Client{URL: url, RetryFor: 100 * time.Millisecond}).Write(t.Context(), increment, "")
		equal(t, err != nil && !errors.Is(err, ErrOutcomeUnknown), true)
	}
}

func TestCallsStayWithTheNodeThatAnswers(t *testing.T) {
	silent, unanswered := scripted(t, stall)
	working, _ := scripted(t, `200 {"value": null, "is_ready": false, "region": "north"}`)
	client := &Client{URL: silent.URL + ", " + working.URL}
	check(t, NewKeys(client).Renew(t.Context(), "jobs/a", 1, time.Second))
	count := len(unanswered())
	equal(t, must(client.Health(t.Context())).IsHealthy(), false)
	equal(t, len(unanswered()), count)
	check(t, (&Client{URL: goneURL() + "," + working.URL}).Evict(t.Context(), "north"))
}

func TestEveryNodeIsShaped(t *testing.T) {
	working, requests := scripted(t, `200 {"shapes": []}`)
	gone := goneURL()
	err := (&Client{URL: gone + "," + working.URL}).ShapeLink(t.Context(), LinkShape{MbitPerSecond: new(float64)})
	equal(t, strings.HasPrefix(err.Error(), gone), true)
	equal(t, requests()[0], "/links/shape [] {\"pacing_mbit_s\":0}\n")
}

func TestAForgottenSessionIsReplacedUnlessAnAnswerWasLost(t *testing.T) {
	client, requests := scripted(t,
		`200 {"session": 1}`, `200 {"value": 1}`, expired, `200 {"session": 2}`, `200 {"value": 2}`, hangUp, expired)
	keys := NewKeys(client)
	must(keys.Add(t.Context(), "jobs/n", 1))
	equal(t, must(keys.Add(t.Context(), "jobs/n", 1)), 2)
	_, err := keys.Add(t.Context(), "jobs/n", 1)
	equal(t, errors.Is(err, ErrOutcomeUnknown), true)
	equal(t, len(requests()), 7)
	equal(t, requests()[5], requests()[6])
}

func TestALockThatCannotBeRenewedIsLost(t *testing.T) {
	client, _ := scripted(t, `200 {"session": 1}`, `200 {"value": "", "version": 2}`, `200 {"value": null, "version": 2}`, stall)
	lock := must(NewKeys(client).Lock(t.Context(), "scheduler", LockOptions{TTL: 2 * time.Second}))
	<-lock.Context().Done()
	equal(t, errors.Is(context.Cause(lock.Context()), ErrLockLost), true)
}

func TestALeaseCountsFromTheAttemptThatRenewedIt(t *testing.T) {
	client, _ := scripted(t, `503 {"error": {"reason": "Unavailable"}}`, `200 {"value": null, "version": 2}`)
	began := time.Now()
	leaseStart := must(NewKeys(client).renew(t.Context(), "locks/a", 2, defaultLease))
	equal(t, leaseStart.Sub(began) >= firstPause/2, true)
}

func TestAWaiterKeepsItsTicketAndFreesALockThatCameTooLate(t *testing.T) {
	queued := `409 {"error": {"reason": "Conflict"}, "version": 2, "ticket": 7}`
	client, requests := scripted(t, `200 {"session": 1}`, queued, stall,
		`200 {"value": "", "version": 3}`, `200 {"session": 2}`, `200 {"value": null, "version": 0}`)
	ctx, cancel := context.WithCancel(t.Context())
	go func() {
		for len(requests()) < 3 {
			time.Sleep(time.Millisecond)
		}
		cancel()
	}()
	_, err := NewKeys(client).Lock(ctx, "scheduler", LockOptions{})
	equal(t, errors.Is(err, context.Canceled) && !errors.Is(err, ErrOutcomeUnknown), true)
	equal(t, strings.Replace(requests()[2], "&ticket=7", "&ticket=7&wait_s=0", 1), requests()[3])
	equal(t, strings.Contains(requests()[5], `"expected":3`), true)
}

func TestALockThatIsNotGrantedNamesItsHolderAndTheWait(t *testing.T) {
	session, held := `200 {"session": 1}`, `409 {"error": {"reason": "Conflict"}, "version": 2, "ticket": 7}`
	holder := `200 {"value": "node 1", "version": 2}`
	client, _ := scripted(t, session, held, holder)
	_, err := NewKeys(client).TryLock(t.Context(), "a", LockOptions{})
	equal(t, err.Error(), `dwcp: Conflict: locks/a is held by "node 1"`)

	client, _ = scripted(t, session, held, holder)
	ctx, cancel := context.WithTimeout(t.Context(), 300*time.Millisecond)
	defer cancel()
	_, err = NewKeys(client).Lock(ctx, "a", LockOptions{})
	equal(t, errors.Is(err, context.DeadlineExceeded), true)
	equal(t, regexp.MustCompile(`gave up after \d+ms, as it is held by "node 1"$`).MatchString(err.Error()), true)

	client, requests := scripted(t, session, held, `403 {"error": {"reason": "Forbidden"}}`, held)
	for keys := NewKeys(client); len(requests()) < 4; {
		_, err = keys.TryLock(t.Context(), "a", LockOptions{})
		equal(t, err.Error(), "dwcp: Conflict: locks/a is held by another client")
	}
	equal(t, len(requests()), 4)
}

func TestAPageThatBreaksOffIsAskedForAgain(t *testing.T) {
	client, _ := scripted(t, `200 {"entity": "a"} {"error": {"reason": "Node"}}`, `200 {"entity": "a"} {"entity": "b"} {"end": true}`, `200 {"end": true}`)
	client.URL += "," + client.URL
	ids := ""
	for entity, err := range client.Query(t.Context(), Filter{}, QueryOptions{PageSize: 2}) {
		ids += must(entity, err).ID
	}
	equal(t, ids, "ab")
}

func TestAnUnheardEntityStaysUntilItHasExpired(t *testing.T) {
	client, _ := scripted(t, `200 {"entity": "h", "document": {}, "position": "p"} {"caught_up": true, "position": "p"}
		{"entity": "h", "document": null, "absence": "unheard", "position": "p"}
		{"entity": "h", "document": null, "absence": "expired", "position": "p"}`,
		`403 {"error": {"reason": "Forbidden"}}`, `404 {"error": {"reason": "NotFound"}, "absence": "expired"}`)
	var seen []string
	_ = client.FollowWithUnheard(t.Context(), Filter{}, func(table map[string]Entity) {
		seen = append(seen, fmt.Sprintf("%d%s%s", len(table), table["h"].Document, table["h"].Absence))
	})
	equal(t, fmt.Sprint(seen), "[1{} 1{}unheard 0]")
	_, err := client.Get(t.Context(), "h", ReadOptions{})
	equal(t, AbsenceOf(err), AbsenceExpired)
}

func TestFollowResumesAndStartsOverWhenItMust(t *testing.T) {
	caughtUpWith := func(id string) string {
		return fmt.Sprintf(`200 {"entity": %q, "document": {}, "position": "p"} {"caught_up": true, "position": %[1]q}`, id)
	}
	client, requests := scripted(t, caughtUpWith("a"), noOwner, caughtUpWith("b"),
		`410 {"error": {"reason": "PositionExpired"}}`, caughtUpWith("c"), `403 {"error": {"reason": "Forbidden"}}`)
	var tables [][]string
	err := client.Follow(t.Context(), Filter{Type: "vm"}, func(table map[string]Entity) {
		tables = append(tables, slices.Sorted(maps.Keys(table)))
	})
	equal(t, Reason(err), "Forbidden")
	equal(t, fmt.Sprint(tables), "[[a] [a b] [c]]")
	for i, from := range []string{"start", "a", "a", "b", "start", "c"} {
		equal(t, requests()[i], "/watch?from="+from+"&prefix=&type=vm [] ")
	}
}

func TestACrowdOfWritesSharesFewSessions(t *testing.T) {
	var sessions atomic.Int64
	answer := make(chan struct{})
	node := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if strings.HasPrefix(r.URL.Path, "/sessions/") {
			fmt.Fprintf(w, `{"session": %d}`, sessions.Add(1))
		} else if r.URL.Path != "/ready" {
			<-answer
			io.WriteString(w, `{"value": 1}`)
		}
	}))
	t.Cleanup(node.Close)
	keys := NewKeys(&Client{URL: node.URL})
	var crowd sync.WaitGroup
	for range 3 * maxKeyWrites {
		crowd.Add(1)
		go func() {
			defer crowd.Done()
			must(keys.Add(t.Context(), "jobs/n", 1))
		}()
	}
	for sessions.Load() < maxKeyWrites {
		time.Sleep(time.Millisecond)
	}
	impatient, cancel := context.WithTimeout(t.Context(), 50*time.Millisecond)
	defer cancel()
	_, err := keys.Add(impatient, "jobs/n", 1)
	close(answer)
	crowd.Wait()

	equal(t, sessions.Load(), maxKeyWrites)
	equal(t, errors.Is(err, context.DeadlineExceeded), true)
	equal(t, errors.Is(err, ErrOutcomeUnknown), false)
}
