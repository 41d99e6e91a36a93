package dwcp

import (
	"bytes"
	"encoding/hex"
	"encoding/json"
	"math"
	"os"
	"strings"
	"testing"

	"github.com/twmb/franz-go/pkg/kgo"
)

// The Python tests read the same file.
type vectors struct {
	Changes []struct {
		Change    Change
		Deletes   bool
		Avro      string
		Partition int `json:"partition_of_12"`
	}
	Encryption struct{ Entity, Plain, Ciphertext, KeyID, KeyRecord string }
	Token      Token
}

func must[T any](value T, err error) T {
	if err != nil {
		panic(err)
	}
	return value
}

func check(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func equal[T comparable](t *testing.T, got, want T) {
	t.Helper()
	if got != want {
		t.Errorf("got %v, want %v", got, want)
	}
}

func readVectors(t *testing.T) (v vectors) {
	decoder := json.NewDecoder(bytes.NewReader(must(os.ReadFile("testdata/vectors.json"))))
	decoder.UseNumber()
	check(t, decoder.Decode(&v))
	return v
}

func TestChangesMatchPython(t *testing.T) {
	partitioner := kgo.StickyKeyPartitioner(nil).ForTopic(stateTopic)
	for _, vector := range readVectors(t).Changes {
		vector.Change.Delete = vector.Deletes
		equal(t, hex.EncodeToString(must(vector.Change.event()).encode("json/0", "east")), vector.Avro)
		equal(t, partitioner.Partition(&kgo.Record{Key: []byte(vector.Change.Entity)}, 12), vector.Partition)
	}
}

func TestTokenMatchesPython(t *testing.T) {
	records := []*kgo.Record{{Partition: 10, Offset: 7}, {Partition: 2}, {Partition: 10, Offset: 3}}
	equal(t, tokenOf("east", records), readVectors(t).Token)
}

func TestDecryptsWhatPythonEncrypted(t *testing.T) {
	v := readVectors(t).Encryption
	p := Producer{keys: &keyring{masterFile: "testdata/master-keys.json", wrapped: map[string]string{v.KeyID: v.KeyRecord}}}
	equal(t, string(must(p.Decrypt(t.Context(), v.Entity, v.Ciphertext))), v.Plain)

	if _, err := p.Decrypt(t.Context(), "patients/other", v.Ciphertext); err == nil {
		t.Error("decrypted for another subject")
	}
	for length := range len(v.Ciphertext) {
		_, err := p.Decrypt(t.Context(), v.Entity, v.Ciphertext[:length])
		equal(t, err, errCiphertext)
	}
}

func TestInvalidChangesAreRefused(t *testing.T) {
	p := Producer{config: ProducerConfig{EncryptedKeySpaces: []string{"patients"}}}
	deep := json.RawMessage(strings.Repeat("[", 101) + strings.Repeat("]", 101))
	for remedy, change := range map[string]Change{
		"bytes of UTF-8": {Entity: "\xff", Delete: true},
		"set one of":     {Entity: "a"},
		"JSON object":    {Entity: "a", Document: object(nil)},
		"JSON Pointer":   {Entity: "a", Remove: []string{"name"}},
		"NaN":            {Entity: "a", Add: map[string]float64{"/n": math.NaN()}},
		"levels deep":    {Entity: "a", Patch: object{"/x": deep}},
		"Client.Write":   {Entity: "a", Concurrent: object{"/x": 1}},
		"use Patch":      {Entity: "patients/1", Add: map[string]float64{"/n": 1}},
	} {
		if _, err := p.Send(t.Context(), change); err == nil || !strings.Contains(err.Error(), remedy) {
			t.Errorf("got %v, want %q in it", err, remedy)
		}
	}
}

func TestAddedPartitionsAreNotUsed(t *testing.T) {
	for _, c := range readVectors(t).Changes {
		record := &kgo.Record{Key: []byte(c.Change.Entity)}
		equal(t, statePartitioner(12).ForTopic(stateTopic).Partition(record, 17), c.Partition)
		equal(t, statePartitioner(0).ForTopic(stateTopic).Partition(record, 12), c.Partition)
	}
}
