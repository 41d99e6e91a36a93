package novacron

import (
	"context"
	"math"
	"sync/atomic"
)

// Count is read as NovaCron reads its atomic counters.
type Count uint64

// Load returns the count.
func (c Count) Load() uint64 { return uint64(c) }

// FederationMetrics are one node's counts since it started, under the names that NovaCron reports.
type FederationMetrics struct {
	TotalBytesSent, TotalBytesReceived   Count
	CompressionRatio                     Count // times 100; 0 until something was sent
	SyncOperations, SyncFailures         Count // the failures include the adapter's failed syncs of state
	BaselineRefreshes, DeltaApplications Count
	ErrorCount                           Count // includes the adapter's other failed calls

	// Err says why no node has answered. The counts are then the last ones known.
	Err error
}

// GetMetrics cannot return an error, so a failure raises ErrorCount: zeros would look healthy.
func (a *Adapter[L, T]) GetMetrics() FederationMetrics {
	ctx, cancel := a.bound(context.Background())
	defer cancel()
	answer, err := a.config.Client.Metrics(ctx)
	a.mutex.Lock()
	defer a.mutex.Unlock()
	if err == nil {
		a.lastMetrics = answer
	} else {
		a.otherFailures.Add(1)
	}
	counters := a.lastMetrics.Counters
	metrics := FederationMetrics{
		TotalBytesSent:     Count(counters.BytesSent),
		TotalBytesReceived: Count(counters.BytesReceived),
		SyncOperations:     Count(counters.SyncOperations),
		SyncFailures:       Count(counters.SyncFailures + a.failedSyncs.Load()),
		BaselineRefreshes:  Count(counters.BaselineRefreshes),
		DeltaApplications:  Count(counters.DeltaApplications),
		ErrorCount:         Count(counters.Errors + a.otherFailures.Load()),
		Err:                err,
	}
	if ratio := counters.CompressionRatio; ratio != nil {
		metrics.CompressionRatio = Count(math.Round(*ratio * 100))
	}
	return metrics
}

// countFailure is deferred by a call, with the address of its result.
func countFailure(failures *atomic.Uint64, err *error) {
	if *err != nil {
		failures.Add(1)
	}
}

// endOfReceiving counts the error that ends a receiver, unless its caller has stopped it.
func (a *Adapter[L, T]) endOfReceiving(ctx context.Context, err error) error {
	if ctx.Err() != nil {
		return ctx.Err()
	}
	a.otherFailures.Add(1)
	return err
}
