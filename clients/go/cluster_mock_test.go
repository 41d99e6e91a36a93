package dwcp

import (
	"encoding/binary"
	"hash/crc32"
	"io"
	"net"
	"slices"
	"strconv"
	"sync"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"
)

// mockCluster is as much of a Kafka broker as a producer needs. Each topic has one partition.
type mockCluster struct {
	id          *string
	topicIDs    byte  // tells its topics from those of other clusters; 0: it has no topic ids
	metadataMax int16 // its newest version of Metadata
	needsLogin  bool

	mutex      sync.Mutex
	advertised string
	follower   string // an address at which it does not lead
	batches    map[string][]kmsg.RecordBatch
}

var mockTopics = []string{regionTopic, stateTopic, keysTopic}

func newMockCluster(id *string, topicIDs byte, region string) *mockCluster {
	c := &mockCluster{id: id, topicIDs: topicIDs, metadataMax: 12, batches: map[string][]kmsg.RecordBatch{}}
	c.recordInRegion(region, "{}")
	return c
}

// recordInRegion appends to dwcp.region, as a node does.
func (c *mockCluster) recordInRegion(key, value string) {
	c.mutex.Lock()
	defer c.mutex.Unlock()
	record := kmsg.Record{Key: []byte(key), Value: []byte(value)}
	record.Length = int32(len(record.AppendTo(nil)) - 1)
	batch := kmsg.RecordBatch{Magic: 2, ProducerID: -1, NumRecords: 1, Records: record.AppendTo(nil)}
	encoded := batch.AppendTo(nil)
	batch.Length = int32(len(encoded) - 12)
	batch.CRC = int32(crc32.Checksum(encoded[21:], crc32.MakeTable(crc32.Castagnoli)))
	batch.FirstOffset = c.end(regionTopic)
	c.batches[regionTopic] = append(c.batches[regionTopic], batch)
}

func (c *mockCluster) written() int {
	c.mutex.Lock()
	defer c.mutex.Unlock()
	return int(c.end(stateTopic) + c.end(keysTopic))
}

func (c *mockCluster) end(topic string) (offset int64) {
	for _, batch := range c.batches[topic] {
		offset += int64(batch.NumRecords)
	}
	return offset
}

func (c *mockCluster) advertise(a *mockAddress) {
	c.mutex.Lock()
	defer c.mutex.Unlock()
	c.advertised = a.String()
}

func (c *mockCluster) versions() map[kmsg.Key]int16 {
	return map[kmsg.Key]int16{
		kmsg.Produce: 8, kmsg.Fetch: 11, kmsg.ListOffsets: 3, kmsg.Metadata: c.metadataMax, kmsg.ApiVersions: 4,
		kmsg.InitProducerID: 1, kmsg.SASLHandshake: 1, kmsg.SASLAuthenticate: 1,
	}
}

func (c *mockCluster) serve(conn net.Conn) {
	defer conn.Close()
	for mayAsk := !c.needsLogin; ; {
		var size uint32
		if binary.Read(conn, binary.BigEndian, &size) != nil {
			return
		}
		frame := make([]byte, size)
		if _, err := io.ReadFull(conn, frame); err != nil {
			return
		}
		key := kmsg.Key(binary.BigEndian.Uint16(frame))
		request := key.Request()
		request.SetVersion(int16(binary.BigEndian.Uint16(frame[2:])))
		body, header := frame[10+max(0, int16(binary.BigEndian.Uint16(frame[8:]))):], slices.Clone(frame[4:8])
		if request.IsFlexible() {
			body = body[1:]
		}
		if request.IsFlexible() && key != kmsg.ApiVersions {
			header = append(header, 0)
		}
		mayAsk = mayAsk || key == kmsg.SASLAuthenticate
		isAllowed := mayAsk || key == kmsg.ApiVersions || key == kmsg.SASLHandshake
		if !isAllowed || request.GetVersion() > c.versions()[key] || request.ReadFrom(body) != nil {
			return
		}
		if key == kmsg.Fetch {
			time.Sleep(2 * time.Millisecond) // or consumers would spin
		}
		answer := c.answer(request, conn.LocalAddr().String()).AppendTo(header)
		conn.Write(append(binary.BigEndian.AppendUint32(nil, uint32(len(answer))), answer...))
	}
}

func (c *mockCluster) answer(request kmsg.Request, address string) kmsg.Response {
	c.mutex.Lock()
	defer c.mutex.Unlock()
	response := request.ResponseKind()
	switch r := response.(type) {
	case *kmsg.ApiVersionsResponse:
		for key, version := range c.versions() {
			r.ApiKeys = append(r.ApiKeys, kmsg.ApiVersionsResponseApiKey{ApiKey: key.Int16(), MaxVersion: version})
		}
	case *kmsg.MetadataResponse:
		host, port, _ := net.SplitHostPort(c.advertised)
		number, _ := strconv.Atoi(port)
		r.ClusterID, r.Brokers = c.id, []kmsg.MetadataResponseBroker{{Host: host, Port: int32(number)}}
		asked := request.(*kmsg.MetadataRequest).Topics
		for i, name := range mockTopics {
			if asked == nil || slices.ContainsFunc(asked, func(t kmsg.MetadataRequestTopic) bool { return *t.Topic == name }) {
				r.Topics = append(r.Topics, kmsg.MetadataResponseTopic{
					Topic: &name, TopicID: [16]byte{c.topicIDs, c.topicIDs * byte(i)},
					Partitions: []kmsg.MetadataResponseTopicPartition{{LeaderEpoch: -1}},
				})
			}
		}
	case *kmsg.ListOffsetsResponse:
		for _, topic := range request.(*kmsg.ListOffsetsRequest).Topics {
			r.Topics = append(r.Topics, kmsg.ListOffsetsResponseTopic{
				Topic: topic.Topic, Partitions: []kmsg.ListOffsetsResponseTopicPartition{{}},
			})
		}
	case *kmsg.FetchResponse:
		for _, topic := range request.(*kmsg.FetchRequest).Topics {
			part := kmsg.NewFetchResponseTopicPartition()
			part.HighWatermark = c.end(topic.Topic)
			for _, batch := range c.batches[topic.Topic] {
				if address == c.follower {
					part.ErrorCode = kerr.NotLeaderForPartition.Code
				} else if batch.FirstOffset >= topic.Partitions[0].FetchOffset {
					part.RecordBatches = batch.AppendTo(part.RecordBatches)
				}
			}
			r.Topics = append(r.Topics, kmsg.FetchResponseTopic{Topic: topic.Topic, Partitions: []kmsg.FetchResponseTopicPartition{part}})
		}
	case *kmsg.ProduceResponse:
		for _, topic := range request.(*kmsg.ProduceRequest).Topics {
			var batch kmsg.RecordBatch
			batch.ReadFrom(topic.Partitions[0].Records)
			batch.FirstOffset = c.end(topic.Topic)
			c.batches[topic.Topic] = append(c.batches[topic.Topic], batch)
			r.Topics = append(r.Topics, kmsg.ProduceResponseTopic{
				Topic: topic.Topic, Partitions: []kmsg.ProduceResponseTopicPartition{{BaseOffset: batch.FirstOffset}},
			})
		}
	}
	return response
}

// mockAddress is a port that can be given to another cluster.
type mockAddress struct {
	net.Listener
	mutex   sync.Mutex
	cluster *mockCluster
	conns   []net.Conn
}

func newMockAddress(t *testing.T, cluster *mockCluster) *mockAddress {
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	a := &mockAddress{Listener: listener, cluster: cluster}
	t.Cleanup(func() { a.Close(); a.giveTo(cluster) })
	go func() {
		for conn, err := a.Accept(); err == nil; conn, err = a.Accept() {
			a.mutex.Lock()
			a.conns = append(a.conns, conn)
			go a.cluster.serve(conn)
			a.mutex.Unlock()
		}
	}()
	return a
}

func (a *mockAddress) String() string { return a.Addr().String() }

// giveTo also breaks all connections.
func (a *mockAddress) giveTo(cluster *mockCluster) {
	a.mutex.Lock()
	defer a.mutex.Unlock()
	for _, conn := range a.conns {
		conn.Close()
	}
	a.cluster, a.conns = cluster, nil
}
