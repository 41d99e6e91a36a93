package dwcp

import (
	"errors"
	"testing"
	"time"
)

func TestProducerRefusesClearTextOfAnEncryptedKeySpace(t *testing.T) {
	own := newMockCluster(nil, 1, "east")
	own.recordInRegion(encryptedKey, `{"key_spaces": ["patients"]}`)
	seed := newMockAddress(t, own)
	own.advertise(seed)
	p, ctx := mockProducer(t, seed), t.Context()
	sealed := must(p.Encrypt(ctx, "patients/1", []byte(`"Ann"`)))
	before := own.written()

	for _, change := range []Change{
		{Entity: "patients/1", Document: object{"name": "Ann"}},
		{Entity: "patients/1", Document: object{"name": sealed, "age": 41}},
		{Entity: "patients/1", Patch: object{"/name": "Ann"}},
		{Entity: "patients/1", Add: map[string]float64{"/visits": 1}},
	} {
		if _, err := p.Send(ctx, powerOn, change); !errors.Is(err, ErrClearText) {
			t.Errorf("%v: got %v", change, err)
		}
	}
	equal(t, own.written(), before)
	must(p.Send(ctx,
		Change{Entity: "patients/1", Document: object{"name": sealed}, TTL: time.Hour},
		Change{Entity: "patients/1", Patch: object{"/name": sealed}, Remove: []string{"/age"}},
		Change{Entity: "patients/1", Delete: true},
		Change{Entity: "patients", Document: object{"count": 1}},
	))

	later := Change{Entity: "staff/1", Document: object{"name": "Bo"}}
	must(p.Send(ctx, later))
	own.recordInRegion(encryptedKey, `{"key_spaces": ["patients", "staff"]}`)
	for deadline := time.Now().Add(10 * time.Second); ; time.Sleep(10 * time.Millisecond) {
		if _, err := p.Send(ctx, later); errors.Is(err, ErrClearText) {
			break
		} else if time.Now().After(deadline) {
			t.Fatal("a running producer did not learn of the key-space:", err)
		}
	}
}
