// Command hosts simulates hosts for tests/harness/hosts.py. Each has its own connections.
//
// It starts a host for each name on its standard input, and answers an empty line with their states.
package main

import (
	"bufio"
	"context"
	"crypto/tls"
	"encoding/json"
	"flag"
	"log"
	"net/http"
	"os"
	"sync"
	"time"

	"example.com/dwcp"
)

var (
	address   = flag.String("url", "", "of the proxy; SSL_CERT_FILE names its authority")
	lease     = flag.Duration("lease", 0, "of each host's lock")
	heartbeat = flag.Duration("heartbeat", 0, "the time between two")
	mutex     sync.Mutex // guards all hosts
)

type host struct {
	Name       string                     `json:"name"`
	Table      map[string]json.RawMessage `json:"table"`
	Fence      int64                      `json:"fence"`
	IsLost     bool                       `json:"is_lost"`
	Heartbeats int                        `json:"heartbeats"`
	Failure    string                     `json:"failure"`

	client *dwcp.Client
}

func locked(change func()) {
	mutex.Lock()
	defer mutex.Unlock()
	change()
}

func (h *host) beat(ctx context.Context) error {
	for due := time.Tick(*heartbeat); ; <-due {
		document := map[string]any{"seen": time.Now().Unix()}
		change := dwcp.Change{Entity: h.Name, Type: "host", Document: document, TTL: 4 * *heartbeat}
		if _, err := h.client.Write(ctx, change, ""); err != nil {
			return err
		}
		locked(func() { h.Heartbeats++ })
	}
}

func (h *host) holdLease(ctx context.Context) error {
	lock, err := dwcp.NewKeys(h.client).Lock(ctx, "hosts/"+h.Name, dwcp.LockOptions{Holder: h.Name, TTL: *lease})
	if err != nil {
		return err
	}
	locked(func() { h.Fence = lock.Fence })
	<-lock.Context().Done()
	locked(func() { h.IsLost = true })
	return context.Cause(lock.Context())
}

func (h *host) follow(ctx context.Context) error {
	own := dwcp.Filter{Type: "vm", Where: map[string]any{"/host": h.Name}}
	return h.client.Follow(ctx, own, func(vms map[string]dwcp.Entity) {
		table := map[string]json.RawMessage{}
		for id, vm := range vms {
			table[id] = vm.Document
		}
		locked(func() { h.Table = table })
	})
}

func start(name string) *host {
	// Cheap handshakes, because all hosts share the servers' CPU.
	resuming := &tls.Config{ClientSessionCache: tls.NewLRUClientSessionCache(1), CurvePreferences: []tls.CurveID{tls.X25519}}
	ownConnections := &http.Client{Transport: &http.Transport{TLSClientConfig: resuming}}
	client := &dwcp.Client{URL: *address, WriteToken: os.Getenv("DWCP_TOKEN"), HTTP: ownConnections}
	h := &host{Name: name, client: client}
	for _, work := range []func(context.Context) error{h.beat, h.holdLease, h.follow} {
		go func() {
			err := work(context.Background())
			locked(func() { h.Failure = err.Error() })
		}()
	}
	return h
}

func main() {
	flag.Parse()
	hosts := []*host{}
	for lines := bufio.NewScanner(os.Stdin); lines.Scan(); {
		if name := lines.Text(); name != "" {
			hosts = append(hosts, start(name))
			continue
		}
		var err error
		if locked(func() { err = json.NewEncoder(os.Stdout).Encode(hosts) }); err != nil {
			log.Fatal(err)
		}
	}
}
