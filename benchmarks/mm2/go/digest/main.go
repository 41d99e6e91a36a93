// Reads a topic's committed records, and writes a digest of each into the file FOLDER/PARTITION.
//
//	digest BOOTSTRAP TOPIC FOLDER COUNT
//
// It waits for COUNT records, then reads on while more come. It prints how many were transactional.
package main

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
	"log"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"
)

const (
	waitForMissing = 15 * time.Second
	waitForSurplus = 300 * time.Millisecond
)

var castagnoli = crc32.MakeTable(crc32.Castagnoli)

func main() {
	seeds, topic, folder := strings.Split(os.Args[1], ","), os.Args[2], os.Args[3]
	missing, err := strconv.Atoi(os.Args[4])
	check(err)
	consumer, err := kgo.NewClient(kgo.SeedBrokers(seeds...), kgo.ConsumeTopics(topic),
		kgo.FetchIsolationLevel(kgo.ReadCommitted()), kgo.FetchMaxWait(50*time.Millisecond))
	check(err)
	digests, transactional := map[int32][]byte{}, 0
	var content []byte
	for {
		wait := waitForMissing
		if missing <= 0 {
			wait = waitForSurplus
		}
		ctx, cancel := context.WithTimeout(context.Background(), wait)
		fetches := consumer.PollFetches(ctx)
		cancel()
		if errors.Is(fetches.Err(), context.DeadlineExceeded) {
			break
		}
		check(fetches.Err())
		fetches.EachRecord(func(record *kgo.Record) {
			content = appendRecord(content[:0], record)
			// Two polynomials that processors compute make 64 bits.
			sum := uint64(crc32.ChecksumIEEE(content))<<32 | uint64(crc32.Checksum(content, castagnoli))
			digests[record.Partition] = binary.LittleEndian.AppendUint64(digests[record.Partition], sum)
			missing--
			if record.Attrs.IsTransactional() {
				transactional++
			}
		})
	}
	for partition, sums := range digests {
		check(os.WriteFile(filepath.Join(folder, fmt.Sprint(partition)), sums, 0o600))
	}
	fmt.Println(transactional)
}

func appendRecord(content []byte, record *kgo.Record) []byte {
	content = binary.AppendVarint(content, record.Timestamp.UnixMilli())
	content = appendField(appendField(content, record.Key), record.Value)
	for _, header := range record.Headers {
		content = appendField(appendField(content, []byte(header.Key)), header.Value)
	}
	return content
}

func appendField(content, field []byte) []byte {
	if field == nil {
		return binary.AppendVarint(content, -1)
	}
	return append(binary.AppendVarint(content, int64(len(field))), field...)
}

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}
