package dwcp

import (
	"context"
	"errors"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
)

const (
	shortDeadline = 200 * time.Millisecond
	lateAfter     = 900 * time.Millisecond // leaves a busy machine some slack
)

// inTime returns the error of a call that cannot succeed.
func inTime(t *testing.T, call func(context.Context) error) error {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), shortDeadline)
	defer cancel()
	ended := make(chan error, 1)
	go func() { ended <- call(ctx) }()
	select {
	case err := <-ended:
		return err
	case <-time.After(shortDeadline + lateAfter):
		t.Fatal("the call has outlasted its deadline")
		return nil
	}
}

func second[T any](_ T, err error) error { return err }

// lossy drops what is written while a flag is set.
type lossy struct {
	net.Conn
	isSilent *atomic.Bool
}

func (c lossy) Write(request []byte) (int, error) {
	if c.isSilent.Load() {
		return len(request), nil
	}
	return c.Conn.Write(request)
}

func TestProducerKeepsDeadlinesWhileItsBrokerIsAway(t *testing.T) {
	for _, fault := range []string{"silent", "dead"} {
		t.Run(fault, func(t *testing.T) {
			own := newMockCluster(kmsg.StringPtr("a"), 1, "east")
			address := newMockAddress(t, own)
			own.advertise(address)
			var isSilent, isDead atomic.Bool
			dial := func(_ context.Context, network, host string) (net.Conn, error) {
				if isDead.Load() {
					return nil, &net.OpError{Op: "dial", Err: errors.New("connection refused")}
				}
				conn, err := net.Dial(network, host)
				return lossy{conn, &isSilent}, err
			}
			producer := mockProducer(t, address, kgo.Dialer(dial))
			mustWrite(t, producer, own)
			send := func(ctx context.Context) error { return second(producer.Send(ctx, powerOn)) }
			encrypt := func(ctx context.Context) error { return second(producer.Encrypt(ctx, "patients/1", nil)) }

			isSilent.Store(true)
			err := inTime(t, send)
			equal(t, errors.Is(err, ErrOutcomeUnknown) && errors.Is(err, context.DeadlineExceeded), true)
			if fault == "dead" {
				isDead.Store(true)
				address.giveTo(own)
			}
			equal(t, errors.Is(inTime(t, send), context.DeadlineExceeded), true)
			err = inTime(t, encrypt) // a key that nothing uses is no write of the caller's
			equal(t, !errors.Is(err, ErrOutcomeUnknown) && errors.Is(err, context.DeadlineExceeded), true)

			isSilent.Store(false)
			isDead.Store(false)
			address.giveTo(own)
			mustWrite(t, producer, own)

			isSilent.Store(true)
			address.giveTo(own)
			inTime(t, send)
			inTime(t, func(context.Context) error { producer.Close(); return nil })
		})
	}
}

func TestCallsKeepDeadlinesWhileTheirNodeIsSilent(t *testing.T) {
	t.Parallel()
	ended := make(chan struct{})
	node := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if strings.HasPrefix(r.URL.Path, "/sessions/") {
			io.WriteString(w, `{"session": 1}`)
			return
		}
		<-ended
	}))
	t.Cleanup(func() { close(ended); node.Close() })
	client := &Client{URL: node.URL}
	keys, entries := NewKeys(client), []LogEntry{{Term: 1, Index: 1}}
	for name, call := range map[string]func(context.Context) error{
		"Get":     func(ctx context.Context) error { return second(client.Get(ctx, "vm", ReadOptions{})) },
		"Write":   func(ctx context.Context) error { return second(client.Write(ctx, powerOn, "")) },
		"Sync":    func(ctx context.Context) error { return client.Sync(ctx, "vm", time.Minute) },
		"Recover": func(ctx context.Context) error { return client.RecoverFromPartition(ctx, "west") },
		"Logs": func(ctx context.Context) error {
			return second(client.ReplicateLog(ctx, "raft", entries, LogOptions{}))
		},
		"Put":     func(ctx context.Context) error { return second(keys.Put(ctx, "jobs/a", 1, 0)) },
		"Lock":    func(ctx context.Context) error { return second(keys.Lock(ctx, "a", LockOptions{})) },
		"TryLock": func(ctx context.Context) error { return second(keys.TryLock(ctx, "a", LockOptions{})) },
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			if err := inTime(t, call); !errors.Is(err, context.DeadlineExceeded) {
				t.Error(err)
			}
		})
	}
}
