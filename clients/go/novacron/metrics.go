package novacron

import (
	"context"
	"math"
)

// Count is read as NovaCron reads its atomic counters.
type Count uint64

// Load returns the count.
func (c Count) Load() uint64 { return uint64(c) }

// FederationMetrics are one node's counts since it started, under the names that NovaCron reports.
type FederationMetrics struct {
	TotalBytesSent, TotalBytesReceived   Count
	CompressionRatio                     Count // times 100; 0 until something was sent
	SyncOperations, SyncFailures         Count
	BaselineRefreshes, DeltaApplications Count
	ErrorCount                           Count // includes the calls of GetMetrics that failed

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
		a.failedMetrics++
	}
	counters := a.lastMetrics.Counters
	metrics := FederationMetrics{
		TotalBytesSent:     Count(counters.BytesSent),
		TotalBytesReceived: Count(counters.BytesReceived),
		SyncOperations:     Count(counters.SyncOperations),
		SyncFailures:       Count(counters.SyncFailures),
		BaselineRefreshes:  Count(counters.BaselineRefreshes),
		DeltaApplications:  Count(counters.DeltaApplications),
		ErrorCount:         Count(counters.Errors) + a.failedMetrics,
		Err:                err,
	}
	if ratio := counters.CompressionRatio; ratio != nil {
		metrics.CompressionRatio = Count(math.Round(*ratio * 100))
	}
	return metrics
}
