package dwcp

import (
	"context"
	"fmt"
	"net/url"
	"strings"
	"time"
)

// Federation is what a region knows of its peers.
type Federation struct {
	Region string
	Peers  []Peer
	// Regions are all others that it knows of, also those that only gossip reaches.
	Regions []KnownRegion
}

// KnownRegion is an entry of the directory. Its State is active, not_replicated, left or evicted.
type KnownRegion struct {
	Region, State string
	HasRoute      bool `json:"has_route"`
}

// Peer is another region. Its State is linked, left or evicted.
type Peer struct {
	Region, State string
	Addresses     []string
	Links         []struct{ Address, State, Error string }
	FileAddresses []string `json:"file_addresses"` // from the node's configuration
}

// Metrics are one node's counts since it started. A nil figure is unknown.
type Metrics struct {
	Region, Node string
	Counters     struct {
		BytesSent         uint64   `json:"total_bytes_sent"`
		BytesReceived     uint64   `json:"total_bytes_received"`
		CompressionRatio  *float64 `json:"compression_ratio"`
		SyncOperations    uint64   `json:"sync_operations"`
		SyncFailures      uint64   `json:"sync_failures"`
		BaselineRefreshes uint64   `json:"baseline_refreshes"`
		DeltaApplications uint64   `json:"delta_applications"`
		Errors            uint64   `json:"error_count"`
	}
	Clusters map[string]struct {
		Utilisation      *float64 `json:"utilisation"`
		CompressionRatio *float64 `json:"compression_ratio"`
		SyncSuccess      float64  `json:"sync_success"`
		BaselinesPerHour float64  `json:"baselines_per_hour"`
		PartitionEvents  uint64   `json:"partition_events"`
	}
}

// Federation returns the node's region and its peers.
func (c *Client) Federation(ctx context.Context) (Federation, error) {
	return call[Federation](ctx, c, "/federation", nil)
}

// Connect links with a region whose nodes listen at host:port; that region must connect too.
// Without addresses, the previous ones are used.
func (c *Client) Connect(ctx context.Context, region string, addresses ...string) error {
	body := object{"region": region, "addresses": append([]string{}, addresses...)}
	_, err := call[object](ctx, c, "/federation/join", body)
	return err
}

// ConnectTentatively is [Client.Connect] for a region that may not exist. It is dialled, but
// counts for no read, expiry or log until it first answers, and only then is it among
// [Federation.Regions]. A region that counts already goes on counting.
func (c *Client) ConnectTentatively(ctx context.Context, region string, addresses ...string) error {
	body := object{"region": region, "addresses": append([]string{}, addresses...), "is_tentative": true}
	_, err := call[object](ctx, c, "/federation/join", body)
	return err
}

// Evict removes a region that is gone for good, so that nothing waits for it. Its name cannot be
// used again; for a region that may return, use [Client.HandlePartition].
func (c *Client) Evict(ctx context.Context, region string) error {
	_, err := call[object](ctx, c, "/federation/evict", object{"region": region})
	return err
}

// Sync waits until the regions, or all if none is named, have the newest write of an entity.
// After wait, at most 50 seconds, it fails with NotYet.
func (c *Client) Sync(ctx context.Context, id string, wait time.Duration, regions ...string) error {
	if err := checkID(id); err != nil {
		return err
	}
	query := url.Values{"regions": {strings.Join(regions, ",")}, "wait_s": {fmt.Sprint(wait.Seconds())}}
	path := "/federation/sync/" + url.PathEscape(id) + "?" + query.Encode()
	_, err := ask[object](ctx, c, request{path: path, timeout: wait + answerTimeout})
	return err
}

// PropagateBaseline ships typical bytes that new link sessions compress against, and returns the
// name under which nodes list them.
func (c *Client) PropagateBaseline(ctx context.Context, id string, data []byte) (string, error) {
	answer, err := call[struct{ Baseline string }](ctx, c, "/baselines", object{"id": id, "data_base64": data})
	return answer.Baseline, err
}

// HandlePartition takes regions out until [Client.RecoverFromPartition], so that fresh reads stop
// waiting for them. Their backlog stays in Kafka. Links recover without either call, too.
func (c *Client) HandlePartition(ctx context.Context, regions ...string) error {
	for _, region := range regions {
		if _, err := call[object](ctx, c, "/federation/leave", object{"region": region}); err != nil {
			return err
		}
	}
	return nil
}

// RecoverFromPartition takes regions back in, and waits until each is reached: a peer by its
// link, a distant region by a gossip route.
func (c *Client) RecoverFromPartition(ctx context.Context, regions ...string) error {
	if _, err := c.Federation(ctx); err != nil { // change nothing if we may not read the outcome
		return err
	}
	for _, region := range regions {
		if err := c.Connect(ctx, region); err != nil {
			return err
		}
	}
	for _, region := range regions {
		if err := c.waitUntilReached(ctx, region); err != nil {
			return fmt.Errorf("waiting for a link or route to %s: %w", region, err)
		}
	}
	return nil
}

func (c *Client) waitUntilReached(ctx context.Context, region string) error {
	for {
		federation, err := c.Federation(ctx)
		if err != nil || federation.reaches(region) {
			return err
		}
		if err := sleep(ctx, 250*time.Millisecond); err != nil {
			return err
		}
	}
}

func (f Federation) reaches(region string) bool {
	for _, peer := range f.Peers {
		if peer.Region != region {
			continue
		}
		for _, link := range peer.Links {
			if link.State == "up" {
				return true
			}
		}
		return false
	}
	for _, known := range f.Regions {
		if known.Region == region {
			return known.HasRoute || known.State == "not_replicated"
		}
	}
	return false
}

// Metrics returns the node's counters and the figures of each link.
func (c *Client) Metrics(ctx context.Context) (Metrics, error) {
	return call[Metrics](ctx, c, "/federation/metrics", nil)
}
