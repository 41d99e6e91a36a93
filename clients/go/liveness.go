package dwcp

// This file tells a silent node from a slow one, and remembers which nodes to avoid.
//
// A machine that dies closes no connections. So while a request waits at a node that sends nothing,
// the client probes that node. A slow node answers the probe, and keeps the request. A node counts
// as silent only if another one answers meanwhile, because the fault may otherwise be the client's.

import (
	"context"
	"errors"
	"io"
	"net/http"
	"slices"
	"sync"
	"sync/atomic"
	"syscall"
	"time"
)

const (
	quietTime = 3 * time.Second // without a byte from a node, before it is probed
	tick      = 500 * time.Millisecond

	// Ticks are counted, not seconds, so that a pause of this process is no evidence against a node.
	ticksToCompare = 2
	ticksToLeave   = 6
	silentTime     = quietTime + ticksToLeave*tick
	probePause     = time.Second
)

// nodeLists maps a list of URLs to its *nodeList. It is not a field of Client, which callers may copy.
var nodeLists sync.Map

type nodeList struct {
	nodes []*nodeState
	first atomic.Int32 // the index of the node to ask first
}

type nodeState struct {
	url   string
	list  *nodeList
	next  int // the index of the following node
	heard atomic.Pointer[time.Time]

	isAvoided  atomic.Bool
	isRefusing atomic.Bool // a node that stops in order still finishes its requests
	isProbed   atomic.Bool
}

func (c *Client) nodeList() *nodeList {
	stored, isKnown := nodeLists.Load(c.URL)
	if !isKnown {
		list, urls := &nodeList{}, c.urls()
		for i, url := range urls {
			list.nodes = append(list.nodes, &nodeState{url: url, list: list, next: (i + 1) % len(urls)})
		}
		stored, _ = nodeLists.LoadOrStore(c.URL, list)
	}
	return stored.(*nodeList)
}

func (n *nodeState) noteAnswer() {
	n.isAvoided.Store(false)
	n.isRefusing.Store(false)
	n.noteBytes()
}

func (n *nodeState) noteBytes() {
	now := time.Now()
	n.heard.Store(&now)
}

func (n *nodeState) isQuiet() bool {
	heard := n.heard.Load()
	return heard == nil || time.Since(*heard) >= quietTime
}

// leave lets later calls begin at the next node. One that gave no answer is avoided until it does.
func (n *nodeState) leave(isUnanswered bool) {
	if isUnanswered {
		n.isAvoided.Store(true)
	}
	n.list.first.Store(int32(n.next))
}

// choose returns the next node from index on that is not avoided, or the one at index if all are.
func (c *Client) choose(ctx context.Context, list *nodeList, index int) *nodeState {
	inOrder := slices.Concat(list.nodes[index:], list.nodes[:index])
	skipped := slices.IndexFunc(inOrder, func(n *nodeState) bool { return !n.isAvoided.Load() })
	if skipped <= 0 {
		return inOrder[0]
	}
	for _, node := range inOrder[:skipped] {
		c.probe(ctx, node)
	}
	inOrder[skipped-1].leave(false)
	return inOrder[skipped]
}

// checkAlternatives probes the other nodes after a refusal, which their silence may have caused.
func (c *Client) checkAlternatives(ctx context.Context, list *nodeList) {
	ctx, cancel := context.WithTimeout(ctx, tick)
	defer cancel()
	for _, node := range list.nodes {
		if node.isQuiet() && node.isAvoided.CompareAndSwap(false, true) {
			select {
			case <-c.probe(ctx, node):
			case <-ctx.Done():
			}
		}
	}
}

// hasHeardSince reports whether any node has sent something since then, or answers a probe now.
func (c *Client) hasHeardSince(ctx context.Context, list *nodeList, since time.Time) bool {
	isHeard := func(node *nodeState) bool {
		heard := node.heard.Load()
		return heard != nil && heard.After(since)
	}
	if !slices.ContainsFunc(list.nodes, isHeard) {
		for _, node := range list.nodes {
			c.probe(ctx, node)
		}
		_ = sleep(ctx, tick) // the caller looks at ctx
	}
	return slices.ContainsFunc(list.nodes, isHeard)
}

// watchNode calls onSilent if a node falls silent before stop is called. It first looks after quiet.
func (c *Client) watchNode(ctx context.Context, node *nodeState, quiet time.Duration, onSilent func()) (stop func()) {
	if len(node.list.nodes) == 1 {
		return func() {}
	}
	ticks := 0
	return repeat(quiet, tick, func() {
		if !node.isQuiet() {
			ticks = 0
			return
		}
		c.probe(ctx, node)
		hasWitness := ticks >= ticksToCompare && c.lookForWitness(ctx, node.list)
		if hasWitness && ticks >= ticksToLeave && !node.isRefusing.Load() {
			onSilent()
		}
		ticks++
	})
}

// lookForWitness reports whether a node has just answered. It probes the quiet ones.
func (c *Client) lookForWitness(ctx context.Context, list *nodeList) bool {
	for _, node := range list.nodes {
		if !node.isQuiet() {
			return true
		}
		c.probe(ctx, node)
	}
	return false
}

// probe asks a node for any answer, unless another call has just done so. The result is closed at its end.
func (c *Client) probe(ctx context.Context, node *nodeState) <-chan struct{} {
	ended := make(chan struct{})
	if !node.isProbed.CompareAndSwap(false, true) {
		close(ended)
		return ended
	}
	go func(copied Client) {
		defer close(ended)
		err := copied.sendProbe(ctx, node)
		node.isRefusing.Store(errors.Is(err, syscall.ECONNREFUSED))
		time.AfterFunc(probePause, func() { node.isProbed.Store(false) })
	}(*c)
	return ended
}

func (c *Client) sendProbe(ctx context.Context, node *nodeState) error {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), answerTimeout)
	defer cancel()
	prepared, err := c.prepare(ctx, node.url, request{path: "/ready"})
	if err != nil {
		return err
	}
	client := c.httpClient()
	if limited, ok := client.Transport.(*http.Transport); ok && limited.MaxConnsPerHost > 0 {
		own := limited.Clone() // slow calls may hold all connections
		own.DisableKeepAlives = true
		client.Transport = own
	}
	response, err := client.Do(prepared)
	if err != nil {
		return err
	}
	defer response.Body.Close()
	node.noteAnswer()
	_, err = io.Copy(io.Discard, response.Body) // so that the connection can be used again
	return err
}

// repeat calls step after first, and then after each interval, until stop is called.
func repeat(first, interval time.Duration, step func()) (stop func()) {
	ctx, cancel := context.WithCancel(context.Background())
	timer := time.AfterFunc(first, func() {
		for ctx.Err() == nil {
			step()
			_ = sleep(ctx, interval) // the loop looks at ctx
		}
	})
	return func() {
		timer.Stop()
		cancel()
	}
}
