// The least that a replicator does: fetch and produce. It stores no positions.
//
//	floor SOURCE TARGET PATTERN PREFIX CODEC
package main

import (
	"context"
	"log"
	"os"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"
)

func main() {
	source, target, pattern, prefix := os.Args[1], os.Args[2], os.Args[3], os.Args[4]
	codec := map[string]kgo.CompressionCodec{
		"none": kgo.NoCompression(), "gzip": kgo.GzipCompression(), "lz4": kgo.Lz4Compression(),
		"snappy": kgo.SnappyCompression(), "zstd": kgo.ZstdCompression(),
	}[os.Args[5]]
	consumer, err := kgo.NewClient(kgo.SeedBrokers(source), kgo.ConsumeRegex(),
		kgo.ConsumeTopics(pattern), kgo.FetchMaxWait(500*time.Millisecond),
		kgo.MetadataMinAge(time.Second), kgo.MetadataMaxAge(time.Second))
	check(nil, err)
	producer, err := kgo.NewClient(kgo.SeedBrokers(target), kgo.ProducerBatchCompression(codec),
		kgo.RecordPartitioner(kgo.ManualPartitioner()))
	check(nil, err)
	for ctx := context.Background(); ; {
		fetches := consumer.PollFetches(ctx)
		check(nil, fetches.Err())
		fetches.EachRecord(func(record *kgo.Record) {
			record.Topic = prefix + record.Topic
			producer.Produce(ctx, record, check)
		})
	}
}

func check(_ *kgo.Record, err error) {
	if err != nil {
		log.Fatal(err)
	}
}
