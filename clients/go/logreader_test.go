package dwcp

import (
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
