// Writes each line "KEY VALUE" of its input as a batch of one record, to the partitions in turn.
//
//	singles BOOTSTRAP TOPIC PARTITIONS
//
// A request carries a batch for every partition. librdkafka would send a request for each batch.
package main

import (
	"bufio"
	"bytes"
	"context"
	"log"
	"os"
	"strconv"
	"sync"

	"github.com/twmb/franz-go/pkg/kgo"
)

const producerCount = 4 // each waits for its answer

func main() {
	bootstrap, topic := os.Args[1], os.Args[2]
	partitionCount, err := strconv.Atoi(os.Args[3])
	check(nil, err)
	requests := make(chan []*kgo.Record, producerCount)
	var producers sync.WaitGroup
	for range producerCount {
		producers.Go(func() { produce(bootstrap, requests) })
	}
	var records []*kgo.Record
	lines := bufio.NewScanner(bufio.NewReaderSize(os.Stdin, 1<<16))
	for lines.Scan() {
		key, value, _ := bytes.Cut(bytes.Clone(lines.Bytes()), []byte(" "))
		partition := int32(len(records))
		records = append(records, &kgo.Record{Topic: topic, Partition: partition, Key: key, Value: value})
		if len(records) == partitionCount {
			requests <- records
			records = nil
		}
	}
	check(nil, lines.Err())
	requests <- records
	close(requests)
	producers.Wait()
}

func produce(bootstrap string, requests <-chan []*kgo.Record) {
	producer, err := kgo.NewClient(kgo.SeedBrokers(bootstrap), kgo.ManualFlushing(),
		kgo.RecordPartitioner(kgo.ManualPartitioner()), kgo.ProducerBatchCompression(kgo.NoCompression()))
	check(nil, err)
	for records := range requests {
		for _, record := range records {
			producer.Produce(context.Background(), record, check)
		}
		check(nil, producer.Flush(context.Background()))
	}
}

func check(_ *kgo.Record, err error) {
	if err != nil {
		log.Fatal(err)
	}
}
