package dwcp

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"
)

const (
	regionTopic  = "dwcp.region"
	countKey     = "dwcp:partitions"
	encryptedKey = "dwcp:encrypted"
	startTimeout = 30 * time.Second
)

// regionFacts is what nodes have recorded in dwcp.region.
type regionFacts struct {
	name           string
	partitionCount int      // their state.partition_count; 0 if their release records none
	encrypted      []string // key-spaces; nodes of 0.8.0 record none
}

// take learns the next records of dwcp.region, and reports whether they reach its end.
func (r *regionFacts) take(fetches kgo.Fetches) (isRead bool, err error) {
	fetches.EachPartition(func(p kgo.FetchTopicPartition) {
		for _, record := range p.Records {
			err = errors.Join(err, r.takeRecord(string(record.Key), record.Value))
			isRead = record.Offset+1 >= p.HighWatermark
		}
	})
	return isRead, err
}

func (r *regionFacts) takeRecord(key string, value []byte) (err error) {
	r.name = cmp.Or(r.name, key)
	var content struct {
		Count     int
		KeySpaces []string `json:"key_spaces"`
	}
	if value != nil && (key == countKey || key == encryptedKey) {
		err = json.Unmarshal(value, &content)
	}
	switch key {
	case countKey:
		r.partitionCount = content.Count
	case encryptedKey:
		r.encrypted = content.KeySpaces
	}
	return err
}

// regionReading returns the options of a client for readRegion.
func regionReading() []kgo.Opt {
	return []kgo.Opt{kgo.ConsumeTopics(regionTopic), kgo.FetchMaxWait(100 * time.Millisecond)}
}

// readRegion reads dwcp.region to its end.
func readRegion(ctx context.Context, client *kgo.Client) (region regionFacts, err error) {
	ctx, cancel := context.WithTimeout(ctx, startTimeout)
	defer cancel()
	err = client.Ping(ctx)
	for isRead := false; !isRead && err == nil; {
		fetches := client.PollFetches(ctx)
		if err = fetches.Err(); err == nil {
			isRead, err = region.take(fetches)
		}
	}
	return region, err
}
