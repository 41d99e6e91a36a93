//go:build live

// These tests need three regions, which tests/harness/raft_service.py gives them.

package dwcpraft

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"hash/crc32"
	"io"
	"maps"
	"math/rand/v2"
	"net/http"
	"os"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"example.com/dwcp"
	"github.com/hashicorp/raft"
)

const patience = 2 * time.Minute

// ledger maps the index of each command to the checksum of its data.
type ledger map[uint64]uint32

// Persist writes other bytes each time, as a service that iterates over a map does.
func (l ledger) Persist(sink raft.SnapshotSink) error {
	fmt.Fprint(sink, strings.Repeat(" ", rand.N(1<<20)))
	return errors.Join(json.NewEncoder(sink).Encode(l), sink.Close())
}

func (ledger) Release() {}

type service struct {
	mutex   sync.Mutex
	applied ledger
}

func newService() *service { return &service{applied: ledger{}} }

func (s *service) Apply(entry *raft.Log) any {
	s.mutex.Lock()
	defer s.mutex.Unlock()
	s.applied[entry.Index] += crc32.ChecksumIEEE(entry.Data) // applying it twice shows
	return nil
}

func (s *service) state() ledger {
	s.mutex.Lock()
	defer s.mutex.Unlock()
	return maps.Clone(s.applied)
}

func (s *service) Snapshot() (raft.FSMSnapshot, error) { return s.state(), nil }

func (s *service) Restore(data io.ReadCloser) error {
	s.mutex.Lock()
	defer s.mutex.Unlock()
	clear(s.applied)
	return json.NewDecoder(data).Decode(&s.applied)
}

// fixedState is a service that loads any snapshot, and always writes the same.
type fixedState string

func (fixedState) Apply(*raft.Log) any                   { return nil }
func (fixedState) Restore(io.ReadCloser) error           { return nil }
func (s fixedState) Snapshot() (raft.FSMSnapshot, error) { return s, nil }
func (fixedState) Release()                              {}

func (s fixedState) Persist(sink raft.SnapshotSink) error {
	fmt.Fprint(sink, s)
	return sink.Close()
}

type voter struct {
	*Raft
	service   *service
	stores    Stores
	transport *raft.InmemTransport
	shipping  context.Context // its cause is the result of Ship
}

// cluster is three voters, and the network between them and their region's nodes.
type cluster struct {
	t            *testing.T
	config       Config
	voters       []*voter
	members      raft.Configuration
	isOffline    atomic.Bool
	losesAnswers atomic.Bool
}

func (c *cluster) RoundTrip(request *http.Request) (*http.Response, error) {
	if c.isOffline.Load() {
		return nil, errors.New("offline")
	}
	response, err := http.DefaultTransport.RoundTrip(request)
	if err == nil && c.losesAnswers.Load() && rand.N(8) == 0 {
		response.Body.Close()
		return nil, errors.New("lost answer")
	}
	return response, err
}

func client(region string) *dwcp.Client {
	return &dwcp.Client{URL: os.Getenv(strings.ToUpper(region) + "_URL")}
}

func newCluster(t *testing.T, region string) *cluster {
	c := &cluster{t: t, config: Config{Client: client(region), Log: logOf(t)}}
	c.config.Client.HTTP = &http.Client{Transport: c}
	for range 3 {
		address, transport := raft.NewInmemTransport("")
		store := raft.NewInmemStore()
		snapshots := must(raft.NewFileSnapshotStore(t.TempDir(), 2, io.Discard))
		c.voters = append(c.voters, &voter{stores: Stores{store, store, snapshots}, transport: transport})
		c.members.Servers = append(c.members.Servers, raft.Server{ID: raft.ServerID(address), Address: address})
	}
	return c
}

func logOf(t *testing.T) string { return fmt.Sprintf("%.40s", strings.ToLower(t.Name())) }

func bootstrap(t *testing.T, region string) *cluster {
	c := newCluster(t, region)
	c.start()
	check(t, c.voters[0].BootstrapCluster(c.members).Error())
	return c
}

func takeOver(t *testing.T, region string) *cluster {
	c := newCluster(t, region)
	promote(t, region)
	c.restore()
	return c
}

func promote(t *testing.T, region string) {
	eventually(t, "the takeover", func() bool {
		_, err := client(region).Promote(t.Context(), logOf(t), dwcp.PromoteOptions{})
		t.Log("promote", region, err)
		return err == nil
	})
}

func (c *cluster) restore() {
	for _, v := range c.voters {
		check(c.t, Restore(c.t.Context(), c.config, newService(), v.stores, v.transport, c.members))
	}
	c.start()
}

func (c *cluster) start() {
	c.connect()
	for _, v := range c.voters {
		v.service = newService()
		c.run(v, v.service)
	}
	c.t.Cleanup(c.stop)
}

func (c *cluster) run(v *voter, fsm raft.FSM) {
	settings := raft.DefaultConfig()
	settings.LocalID = raft.ServerID(v.transport.LocalAddr())
	settings.LogOutput = io.Discard
	settings.LeaderLeaseTimeout = settings.HeartbeatTimeout // the machine may be busy
	settings.TrailingLogs = 20
	v.Raft = must(NewRaft(c.config, settings, fsm, v.stores, v.transport))
	shipping, end := context.WithCancelCause(context.Background())
	v.shipping = shipping
	go func() { end(v.Ship(c.t.Context())) }()
}

func (c *cluster) connect() {
	for _, v := range c.voters {
		for _, peer := range c.voters {
			v.transport.Connect(peer.transport.LocalAddr(), peer.transport)
		}
	}
}

func (c *cluster) stop() {
	for _, v := range c.voters {
		check(c.t, v.Shutdown().Error())
	}
	for _, v := range c.voters {
		eventually(c.t, "the end of Ship", func() bool { return v.shipping.Err() != nil })
	}
}

func (c *cluster) leader() (leader *voter) {
	eventually(c.t, "a leader", func() bool {
		for _, leader = range c.voters {
			if leader.Barrier(0).Error() == nil { // which also leaves a gap between commands
				return true
			}
		}
		return false
	})
	return leader
}

func (c *cluster) changeLeader() {
	old := c.leader()
	eventually(c.t, "another leader", func() bool {
		_ = old.LeadershipTransfer().Error()
		return c.leader() != old
	})
}

// commit returns the index of the last command.
func (c *cluster) commit(count, size int) (index uint64) {
	random := rand.NewChaCha8([32]byte([]byte(fmt.Sprintf("%32d", rand.Int()))))
	for leader := c.leader(); count > 0; {
		data := make([]byte, size)
		random.Read(data)
		if future := leader.Apply(data, 0); future.Error() == nil {
			index = future.Index()
			count--
		} else {
			leader = c.leader()
		}
	}
	return index
}

func (c *cluster) confirm(index uint64, timeout time.Duration) error {
	ctx, cancel := context.WithTimeout(c.t.Context(), timeout)
	defer cancel()
	for {
		if err := c.leader().Confirm(ctx, index); !errors.Is(err, raft.ErrNotLeader) {
			return err
		}
	}
}

// write commits and confirms commands, and returns the state after them.
func (c *cluster) write(count, size int) ledger {
	c.t.Helper()
	check(c.t, c.confirm(c.commit(count, size), patience))
	return c.leader().service.state()
}

func (c *cluster) compact() {
	c.expect(c.leader().service.state())
	for _, v := range c.voters {
		check(c.t, v.Snapshot().Error())
	}
}

func (c *cluster) expect(want ledger) {
	c.t.Helper()
	for _, v := range c.voters {
		eventually(c.t, fmt.Sprint(len(want), " commands"), func() bool { return maps.Equal(v.service.state(), want) })
	}
}

func (c *cluster) expectSuperseded() {
	c.t.Helper()
	for _, v := range c.voters {
		eventually(c.t, "the end of Ship", func() bool { return v.shipping.Err() != nil })
		expectError(c.t, context.Cause(v.shipping), ErrSuperseded)
	}
}

func eventually(t *testing.T, what string, holds func() bool) {
	t.Helper()
	for deadline := time.Now().Add(patience); !holds(); time.Sleep(100 * time.Millisecond) {
		if time.Now().After(deadline) {
			t.Fatal("timed out waiting for", what)
		}
	}
}

func expectError(t *testing.T, got, want error) {
	t.Helper()
	if !errors.Is(got, want) {
		t.Fatalf("got %v, want %v", got, want)
	}
}

func check(t *testing.T, err error) {
	t.Helper()
	expectError(t, err, nil)
}

func must[T any](value T, err error) T {
	if err != nil {
		panic(err)
	}
	return value
}
