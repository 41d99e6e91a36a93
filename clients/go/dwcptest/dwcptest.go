// Package dwcptest gives a test two linked regions, each with a real Kafka broker and a node.
//
//	regions := dwcptest.Start(t)
//	regions.Cut(t)
//	// write through regions.East.Bootstrap, and read through regions.West.Client()
//	regions.Heal(t)
//
// It needs the command dwcp on the PATH.
package dwcptest

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"os"
	"strings"
	"testing"
	"time"

	"example.com/dwcp"
)

const (
	linkTimeout  = 2 * time.Minute
	pollInterval = 100 * time.Millisecond
	logTailLines = 30
)

// Region is a running region.
type Region struct {
	Name      string // east or west
	Bootstrap string // host:port of its Kafka
	URL       string // of its node
	Registry  string // the URL of its Schema Registry; empty if it has none

	logPath string
}

// Client returns a client of the region's node.
func (r Region) Client() *dwcp.Client {
	return &dwcp.Client{URL: r.URL}
}

// Regions are two linked regions.
type Regions struct {
	East, West Region

	_ struct{} // so that fields can be added
}

// Option changes what [Start] starts.
type Option struct {
	flag string
}

// WithRegistry starts a Schema Registry in each region.
// The topic dwcp.merged is then in Confluent's wire format.
func WithRegistry() Option {
	return Option{"--registry"}
}

// WithRegistryURL gives the region east or west a Schema Registry that is running already.
func WithRegistryURL(region, url string) Option {
	return Option{"--registry-url=" + region + "=" + url}
}

// Start starts two regions on ports and in a folder of their own, and returns when they are linked.
// They end with the test, also if it is killed, and their data is deleted. If the test fails,
// it shows the end of the nodes' logs.
func Start(t testing.TB, options ...Option) *Regions {
	t.Helper()
	flags := []string{"--regions=east,west"}
	for _, option := range options {
		flags = append(flags, option.flag)
	}
	started := up(t, flags)
	regions := &Regions{East: started["east"], West: started["west"]}
	t.Cleanup(func() {
		if t.Failed() {
			showLog(t, regions.East)
			showLog(t, regions.West)
		}
	})
	regions.waitForLinks(t)
	return regions
}

// Cut silences the link in both directions. Clients still reach both regions.
func (r *Regions) Cut(t testing.TB) {
	t.Helper()
	r.switchLinks(t, true)
}

// Heal undoes [Regions.Cut], and returns when both nodes report the link as up.
func (r *Regions) Heal(t testing.TB) {
	t.Helper()
	r.switchLinks(t, false)
	r.waitForLinks(t)
}

func (r *Regions) directions() [][2]Region {
	return [][2]Region{{r.East, r.West}, {r.West, r.East}}
}

func (r *Regions) switchLinks(t testing.TB, isCut bool) {
	t.Helper()
	for _, ends := range r.directions() {
		if err := switchLink(ends[0], ends[1], isCut); err != nil {
			t.Fatalf("dwcptest: the link from %s to %s: %v", ends[0].Name, ends[1].Name, err)
		}
	}
}

func switchLink(from, to Region, isCut bool) error {
	body, err := json.Marshal(map[string]any{"from": from.Name, "to": to.Name, "is_cut": isCut})
	if err != nil {
		return err
	}
	client := http.Client{Timeout: linkTimeout}
	answer, err := client.Post(from.URL+"/demo/links", "application/json", bytes.NewReader(body))
	if err != nil {
		return err
	}
	defer answer.Body.Close()
	text, err := io.ReadAll(answer.Body)
	if answer.StatusCode != http.StatusOK {
		return fmt.Errorf("%s: %s", answer.Status, text)
	}
	return err
}

func (r *Regions) waitForLinks(t testing.TB) {
	t.Helper()
	// Not the test's context, which has ended when Heal is called in a cleanup.
	ctx, cancel := context.WithTimeout(context.Background(), linkTimeout)
	defer cancel()
	for _, ends := range r.directions() {
		if err := waitForLink(ctx, ends[0].Client(), ends[1].Name); err != nil {
			t.Fatalf("dwcptest: no link from %s to %s: %v", ends[0].Name, ends[1].Name, err)
		}
	}
}

func waitForLink(ctx context.Context, client *dwcp.Client, peer string) error {
	for {
		links, err := client.Links(ctx)
		if err != nil {
			return err
		}
		for _, link := range links {
			if link.Peer == peer && link.State == "up" {
				return nil
			}
		}
		time.Sleep(pollInterval)
	}
}

func showLog(t testing.TB, region Region) {
	text, err := os.ReadFile(region.logPath)
	if err != nil {
		t.Logf("dwcptest: no log of %s: %v", region.Name, err)
		return
	}
	lines := strings.Split(strings.TrimSpace(string(text)), "\n")
	tail := lines[max(0, len(lines)-logTailLines):]
	t.Logf("dwcptest: the log of %s ends with:\n%s", region.Name, strings.Join(tail, "\n"))
}
