package dwcp

import (
	"cmp"
	"encoding/hex"
	"encoding/json"
	"fmt"
	"os"
	"strings"
	"testing"
)

// tests/harness/log_vectors.py writes the file.
type logVectors map[string][]struct{ Value, Outcome string }

func outcome(reader *LogReader, value []byte, offset int64) string {
	ignored := reader.IgnoredRecords
	accepted, err := reader.Apply(value, offset)
	switch {
	case err != nil:
		return "unknown schema"
	case reader.IgnoredRecords > ignored:
		return "ignored"
	case len(accepted.Entries) == 0:
		return "held"
	}
	words := []string{fmt.Sprint("drops ", accepted.Dropped, ", adds")}
	for _, entry := range accepted.Entries {
		words = append(words, fmt.Sprintf("%d@%d%s", entry.Term, entry.Index, entry.Data))
	}
	return strings.Join(words, " ")
}

func TestLogReaderMatchesTheNodes(t *testing.T) {
	var logs logVectors
	check(t, json.Unmarshal(must(os.ReadFile("testdata/log-vectors.json")), &logs))
	equal(t, len(logs) > 0, true)
	for name, records := range logs {
		t.Run(name, func(t *testing.T) {
			var reader LogReader
			for offset, record := range records {
				value := must(hex.DecodeString(record.Value))
				equal(t, outcome(&reader, value, int64(offset)), record.Outcome)
				if record.Outcome != "unknown schema" {
					equal(t, outcome(&reader, value, int64(offset)), "held") // delivered twice
				}
			}
		})
	}
}

type failoverVector struct {
	Topic, Value, Outcome string
	Offset                int64
}

func failoverVectors(t *testing.T, path string) (logs map[string][]failoverVector) {
	check(t, json.Unmarshal(must(os.ReadFile(cmp.Or(path, "testdata/log-failover-vectors.json"))), &logs))
	equal(t, len(logs) > 0, true)
	return logs
}

func (v failoverVector) apply(reader *LogReader) (Accepted, error) {
	return reader.ApplyFrom(v.Topic, must(hex.DecodeString(v.Value)), v.Offset)
}

func failoverOutcome(reader *LogReader, record failoverVector) string {
	accepted, err := record.apply(reader)
	if err != nil {
		return "error"
	}
	words := []string{fmt.Sprint(reader.IgnoredRecords, " ignored")}
	if later := reader.SupersededBy(); later != nil {
		words = append(words, fmt.Sprintf("superseded by epoch %d of %s", later.Epoch, later.Origin))
	}
	if accepted.StartsOver {
		words = append(words, "starts over")
	}
	if snapshot := accepted.Snapshot; snapshot != nil {
		words = append(words, fmt.Sprintf("loads %d@%d from %v", snapshot.Term, snapshot.Index, snapshot.Offsets))
	}
	if accepted.Dropped > 0 {
		words = append(words, fmt.Sprint("drops ", accepted.Dropped))
	}
	for _, entry := range accepted.Entries {
		words = append(words, fmt.Sprintf("adds %d@%d %s", entry.Term, entry.Index, entry.Data))
	}
	return strings.Join(words, ", ")
}

func TestLogReaderFollowsTrimsAndTakeovers(t *testing.T) {
	for name, records := range failoverVectors(t, os.Getenv("FAILOVER_VECTORS")) {
		var reader LogReader
		for _, record := range records {
			if got := failoverOutcome(&reader, record); got != record.Outcome {
				t.Errorf("%s, %s at %d: got %q, want %q", name, record.Topic, record.Offset, got, record.Outcome)
				break
			}
		}
	}
}

func TestATrimmedStartGivesTheSnapshotWithinTheBuffer(t *testing.T) {
	records := failoverVectors(t, "")["trimmed start"]
	var reader LogReader
	small := LogReader{MaxBufferBytes: 1}
	var state []byte
	var err error
	for _, record := range records {
		_, err = record.apply(&small)
		if snapshot := must(record.apply(&reader)).Snapshot; snapshot != nil {
			for _, offset := range snapshot.Offsets {
				value := must(hex.DecodeString(records[offset-records[0].Offset].Value))
				state = append(state, must(SnapshotChunk(value))...)
			}
		}
	}
	equal(t, string(state), `[[1, "east 1"], [2, "east 1"]]`)
	equal(t, err != nil, true)
}
