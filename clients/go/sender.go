package dwcp

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"sync"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
)

// sender writes to one topic, and honours deadlines. franz-go alone would not: it keeps a record
// that may have arrived until a broker answers, so as not to write it twice.
type sender struct {
	cluster        *ownCluster
	partitionCount int      // 0 if unknown
	abandoned      sync.Map // by partition, a channel that closes when franz-go has ended that write
}

// send waits until records are durable. Those that it gives up on may still be written later.
func (s *sender) send(ctx context.Context, client *kgo.Client, records ...*kgo.Record) (mayBeStored bool, err error) {
	partitions := s.partitionsOf(records)
	if err := cmp.Or(ctx.Err(), s.awaitAbandoned(ctx, partitions)); err != nil {
		return false, s.cluster.explain(err)
	}
	var results kgo.ProduceResults
	done := make(chan struct{})
	go func() {
		defer close(done)
		results = client.ProduceSync(ctx, records...)
	}()
	select {
	case <-done:
		return slices.ContainsFunc(results, isNotRefused), s.cluster.explain(results.FirstErr())
	case <-ctx.Done():
		for partition := range partitions {
			s.abandoned.Store(partition, done)
		}
		return true, s.cluster.explain(ctx.Err())
	}
}

func isNotRefused(result kgo.ProduceResult) bool {
	var refusal *kerr.Error
	return !errors.As(result.Err, &refusal) || refusal.Retriable || refusal == kerr.UnknownServerError
}

// awaitAbandoned keeps records from queueing behind expired ones, with which they would fail.
func (s *sender) awaitAbandoned(ctx context.Context, partitions map[int]bool) error {
	for partition := range partitions {
		if done, ok := s.abandoned.Load(partition); ok {
			select {
			case <-done.(chan struct{}):
				s.abandoned.CompareAndDelete(partition, done)
			case <-ctx.Done():
				return ctx.Err()
			}
		}
	}
	return nil
}

func (s *sender) partitionsOf(records []*kgo.Record) map[int]bool {
	partitions, murmur2 := map[int]bool{}, kgo.StickyKeyPartitioner(nil).ForTopic("")
	for _, record := range records {
		partitions[murmur2.Partition(record, max(1, s.partitionCount))] = true
	}
	return partitions
}
