//go:build live

// These tests need running regions; `make test-go` starts them.

package dwcp

import (
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"reflect"
	"strings"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"
)

var (
	east = &Client{URL: os.Getenv("EAST_URL"), ReadToken: os.Getenv("DWCP_READ_TOKEN"), WriteToken: os.Getenv("DWCP_WRITE_TOKEN")}
	west = &Client{URL: os.Getenv("WEST_URL"), ReadToken: east.ReadToken, WriteToken: east.WriteToken}
)

func newProducer(t *testing.T, brokers string) *Producer {
	p := must(NewProducer(t.Context(), ProducerConfig{
		Brokers: []string{os.Getenv(brokers)}, Name: "go",
		EncryptedKeySpaces: []string{"patients"}, MasterKeyFile: "testdata/master-keys.json",
	}))
	t.Cleanup(p.Close)
	return p
}

func eventually(t *testing.T, what string, holds func() bool) {
	t.Helper()
	for deadline := time.Now().Add(time.Minute); !holds(); time.Sleep(100 * time.Millisecond) {
		if time.Now().After(deadline) {
			t.Fatal("timed out waiting for", what)
		}
	}
}

func sorted(document json.RawMessage) string {
	var value any
	json.Unmarshal(document, &value)
	return string(must(marshal(value)))
}

func TestIdsArriveUnchanged(t *testing.T) {
	ctx := t.Context()
	for _, id := range []string{".", "..", "a/../b", "a//b", "/a", "a\n", "a%2Fb", "a?b#c", "\x00"} {
		token := must(east.Write(ctx, Change{Entity: id, Document: object{"n": 1}}, ""))
		equal(t, must(west.Get(ctx, id, ReadOptions{Token: token})).ID, id)
		must(east.Write(ctx, Change{Entity: id, Delete: true}, token))
	}
	if _, err := east.Get(ctx, "\xff", ReadOptions{}); err == nil || Reason(err) != "" {
		t.Errorf("an id that is no UTF-8 was sent: %v", err)
	}
}

func TestWritesAreWatchedAndReadInAnotherRegion(t *testing.T) {
	ctx, id := t.Context(), "go/vm 1?ü"
	watch := must(west.Watch(ctx, "go/"))
	defer watch.Close()
	token := must(newProducer(t, "EAST_KAFKA").Send(ctx,
		Change{Entity: id, Type: "vm", Document: object{"power": "on", "old": 1}},
		Change{Entity: id, Add: map[string]float64{"/n": 2}, Insert: map[string][]any{"/tags": {"a"}}, Remove: []string{"/old"}},
	))
	equal(t, must(watch.Next()).ID, id)
	equal(t, sorted(must(west.Get(ctx, id, ReadOptions{Token: token})).Document), `{"n":2,"power":"on","tags":["a"]}`)

	list := must(west.Entities(ctx, "go/"))
	defer list.Close()
	equal(t, must(list.Next()).Type, "vm")
	_, err := list.Next()
	equal(t, err, io.EOF)

	must(west.Write(ctx, Change{Entity: id, Delete: true}, token))
	eventually(t, "the deletion", func() bool { return must(watch.Next()).Deleted() })
	_, err = (&Client{URL: west.URL}).Get(ctx, id, ReadOptions{})
	equal(t, Reason(err), "Unauthorized")
}

func TestAWatchResumesAtAPosition(t *testing.T) {
	ctx, prefix := t.Context(), "resumed/"
	must(west.Write(ctx, Change{Entity: prefix + "1", Document: object{"n": 1}}, ""))
	watch := must(west.WatchFrom(ctx, prefix, FromStart))
	var progress Position
	watch.OnProgress = func(position Position, _ bool) { progress = position }
	put := must(watch.Next())
	watch.Close()
	equal(t, progress != "" && !put.Deleted(), true)

	must(west.Write(ctx, Change{Entity: put.ID, Delete: true}, ""))
	watch = must(west.WatchFrom(ctx, prefix, put.Position))
	defer watch.Close()
	eventually(t, "the deletion", func() bool {
		next := must(watch.Next())
		equal(t, next.Version > put.Version, true)
		return next.Deleted()
	})
	_, err := east.WatchFrom(ctx, prefix, put.Position)
	equal(t, Reason(err), "InvalidChange")
}

func TestEncryptionFollowsAnErasure(t *testing.T) {
	ctx, p, id := t.Context(), newProducer(t, "EAST_KAFKA"), "patients/go"
	shows := func(want string) func() bool {
		return func() bool {
			entity, _ := west.Get(ctx, id, ReadOptions{})
			return sorted(entity.Document) == want
		}
	}
	must(p.Send(ctx, Change{Entity: id, Document: object{"name": "Ann"}}, Change{Entity: id, Patch: object{"/age": 41}}))
	eventually(t, "the decrypted entity", shows(`{"age":41,"name":"Ann"}`))
	text := must(p.Encrypt(ctx, id, []byte("x-ray")))
	equal(t, string(must(newProducer(t, "WEST_KAFKA").Decrypt(ctx, id, text))), "x-ray")

	must(call[object](ctx, west, "/keys/destroy", object{"subject": id}))
	eventually(t, "the erasure", func() bool {
		_, err := p.Decrypt(ctx, id, text)
		return errors.Is(err, ErrNoKey)
	})
	must(p.Send(ctx, Change{Entity: id, Document: object{"name": "Bo"}}))
	eventually(t, "a write under a new key", shows(`{"name":"Bo"}`))
}

func TestAnErasureArrivesAfterTheKeysTopicWasRecreated(t *testing.T) {
	ctx, here, there := t.Context(), newProducer(t, "EAST_KAFKA"), newProducer(t, "WEST_KAFKA")
	erased := must(here.Encrypt(ctx, "patients/erased", []byte("a")))
	kept := must(here.Encrypt(ctx, "patients/kept", []byte("b")))
	must(there.Decrypt(ctx, "patients/kept", kept))

	deletion := kmsg.NewPtrDeleteTopicsRequest()
	deletion.TopicNames = []string{keysTopic}
	deletion.Topics = []kmsg.DeleteTopicsRequestTopic{{Topic: kmsg.StringPtr(keysTopic)}}
	equal(t, must(deletion.RequestWith(ctx, here.kafka)).Topics[0].ErrorCode, 0)
	advisesRewrap := func() bool {
		return strings.Contains(fmt.Sprint(must(call[object](ctx, east, "/status", nil))["modules"]), "dwcp keys rewrap")
	}
	eventually(t, "degraded health", advisesRewrap)
	must(call[object](ctx, east, "/keys/rewrap", object{}))
	equal(t, advisesRewrap(), false)
	must(call[object](ctx, east, "/keys/destroy", object{"subject": "patients/erased"}))

	for name, p := range map[string]*Producer{"this region's": here, "the peer's": there, "a new": newProducer(t, "EAST_KAFKA")} {
		eventually(t, "the erasure at "+name+" producer", func() bool {
			_, err := p.Decrypt(ctx, "patients/erased", erased)
			return errors.Is(err, ErrNoKey)
		})
		equal(t, string(must(p.Decrypt(ctx, "patients/kept", kept))), "b")
	}
	later := must(here.Encrypt(ctx, "patients/later", []byte("c")))
	equal(t, string(must(there.Decrypt(ctx, "patients/later", later))), "c")
}

// A new method of Client fails this test until a live test calls it, under the two tokens.
func TestEveryCallIsTestedUnderTwoTokens(t *testing.T) {
	equal(t, east.ReadToken != "" && east.WriteToken != "" && east.ReadToken != east.WriteToken, true)
	source := string(must(os.ReadFile("live_test.go"))) + string(must(os.ReadFile("live_fleet_test.go")))
	source += string(must(os.ReadFile("live_logs_test.go"))) + string(must(os.ReadFile("live_move_test.go")))
	source += string(must(os.ReadFile("live_novacron_test.go")))
	client := reflect.TypeOf(east)
	for i := range client.NumMethod() {
		call := "." + client.Method(i).Name + "("
		if !strings.Contains(source, "east"+call) && !strings.Contains(source, "west"+call) {
			t.Errorf("no live test calls Client%s)", call)
		}
	}
}

func TestARefusalNamesTheLackingToken(t *testing.T) {
	reader := &Client{URL: east.URL, ReadToken: east.ReadToken}
	writer := &Client{URL: east.URL, WriteToken: east.WriteToken}
	for lacking, client := range map[string]*Client{"WriteToken": reader, "ReadToken": writer} {
		err := client.Offer(t.Context(), "refused", 1)
		equal(t, Reason(err), "Forbidden")
		equal(t, strings.Contains(err.Error(), lacking), true)
	}
	equal(t, fmt.Sprintf("%+v", east), east.String())
}

func TestResources(t *testing.T) {
	ctx := t.Context()
	check(t, west.Offer(ctx, "disk", 4))
	id := must(east.Request(ctx, "disk", 3))
	equal(t, must(east.Grant(ctx, id, "west", time.Hour)).GrantedBy, "west")
	_, err := east.Grant(ctx, must(east.Request(ctx, "disk", 1000)), "west", time.Hour)
	equal(t, Reason(err), "NotEnoughFree")
	equal(t, must(west.Account(ctx, "west", "disk")), Account{4, 3, 1})
	equal(t, must(east.Release(ctx, id)), true)
}

func TestRefusedEntriesTellWhereTheLogEnds(t *testing.T) {
	local := LogOptions{Regions: []string{}}
	must(east.ReplicateLog(t.Context(), "gaps", []LogEntry{{1, 1, nil}}, local))
	result, err := east.ReplicateLog(t.Context(), "gaps", []LogEntry{{1, 5, nil}}, local)
	equal(t, Reason(err), "IndexGap")
	equal(t, result.LastIndex, 1)
	equal(t, len(must(east.ReadLog(t.Context(), "", "gaps", 1)).Entries), 1)
}

func TestPartitionRecoversWithThePostedBaseline(t *testing.T) {
	ctx := t.Context()
	name := must(east.PropagateBaseline(ctx, "vms", []byte(`{"power":"on","host":"rack-7"}`)))
	hasHits := func(least float64) func() bool {
		return func() bool {
			for _, held := range must(call[struct{ Held []object }](ctx, west, "/baselines", nil)).Held {
				if held["name"] == name && held["id"] == "vms" && held["hits"].(float64) >= least {
					return true
				}
			}
			return false
		}
	}
	eventually(t, "the baseline", hasHits(0))
	must(east.Write(ctx, Change{Entity: "vm-2", Document: object{"power": "off"}}, ""))
	check(t, east.Sync(ctx, "vm-2", 50*time.Second))

	// East uses a baseline only after west's acknowledgement, which the first partition may cut off.
	eventually(t, "a session that uses it", func() bool {
		check(t, east.HandlePartition(ctx, "west"))
		must(east.Write(ctx, Change{Entity: "vm-2", Document: object{"power": "on"}}, ""))
		check(t, east.RecoverFromPartition(ctx, "west"))
		check(t, east.Sync(ctx, "vm-2", 50*time.Second, "west"))
		time.Sleep(time.Second) // lets a repeated baseline be acknowledged
		return hasHits(1)()
	})
	check(t, east.Connect(ctx, "west"))
	equal(t, must(east.Federation(ctx)).Region, "east")
	equal(t, must(east.Metrics(ctx)).Counters.BytesSent > 0, true)
}

func TestTheLaterEventWinsAndAKnownRegionIsNeverTentative(t *testing.T) {
	ctx, now := t.Context(), time.Now()
	check(t, east.ConnectTentatively(ctx, "west"))
	stopped := Change{Entity: "timed", Document: object{"power": "off"}}.At(now.Add(-time.Second))
	started := Change{Entity: "timed", Document: object{"power": "on"}}.At(now.Add(-2 * time.Second))
	must(east.SubmitTimed(ctx, stopped, WriteOptions{}))
	must(east.SubmitTimed(ctx, started, WriteOptions{}))
	check(t, east.Sync(ctx, "timed", 50*time.Second))
	equal(t, strings.Contains(string(must(west.Get(ctx, "timed", ReadOptions{})).Document), "off"), true)
}
