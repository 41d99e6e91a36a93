package dwcp

import (
	"encoding/hex"
	"encoding/json"
	"os"
	"strings"
	"testing"
	"time"
)

func TestTimedChangeMatchesPython(t *testing.T) {
	var vectors struct {
		Timed struct {
			EventTime time.Time `json:"event_time"`
			Avro      string
		}
	}
	check(t, json.Unmarshal(must(os.ReadFile("testdata/vectors.json")), &vectors))
	at := vectors.Timed.EventTime
	equal(t, hex.EncodeToString(must(powerOn.At(at).event(at)).encode("json/0", "east")), vectors.Timed.Avro)
}

func TestTimedChangesThatCannotBeOrderedAreRefused(t *testing.T) {
	now := time.Now()
	for remedy, change := range map[string]TimedChange{
		"Time is not set": {Change: powerOn},
		"500 ms ahead":    powerOn.At(now.Add(time.Minute)),
		"last seven days": powerOn.At(now.Add(-7 * 24 * time.Hour)),
		"without a time":  Change{Entity: "a", Add: map[string]float64{"/n": 1}}.At(now),
		"whole array":     Change{Entity: "a", Remove: []string{"/disks/0"}}.At(now),
		"set one of":      Change{Entity: "a"}.At(now),
	} {
		if _, err := new(Producer).SendTimed(t.Context(), change); err == nil || !strings.Contains(err.Error(), remedy) {
			t.Errorf("got %v, want %q in it", err, remedy)
		}
	}
}

func TestSubmitTimedSendsTheTimeToTheNanosecond(t *testing.T) {
	client, requests := scripted(t, stored)

	must(client.SubmitTimed(t.Context(), powerOn.At(time.Date(2027, 1, 2, 15, 4, 5, 32, time.UTC)), WriteOptions{}))

	equal(t, strings.Contains(requests()[0], `"event_time":"2027-01-02T15:04:05.000000032Z"`), true)
}
