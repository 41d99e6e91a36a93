package novacron

// This file tells whether a cluster is reached, and so whether it is worth waiting for.

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"slices"
	"time"

	"example.com/dwcp"
)

const (
	firstLook = 50 * time.Millisecond // a cluster nearby has confirmed by then
	pollPause = 250 * time.Millisecond
)

// ErrNotReached means that the node has no working link to a cluster.
var ErrNotReached = errors.New("novacron: the cluster is not reached")

// To the client, no targets mean all regions, and a log's targets are for good.
var errNoTargets = errors.New("novacron: targets is empty: name at least one cluster")

func checkTargets(targets []string) error {
	if len(targets) == 0 {
		return errNoTargets
	}
	if slices.Contains(targets, "") {
		return fmt.Errorf("novacron: targets = %q: name each cluster", targets)
	}
	return nil
}

func (a *Adapter[L, T]) checkReached(ctx context.Context, targets []string) error {
	federation, err := a.config.Client.Federation(ctx)
	if err != nil {
		return err
	}
	for _, cluster := range targets {
		err = errors.Join(err, checkRoute(federation, cluster))
	}
	return err
}

// unlessAway runs a wait for the targets, and ends it with [ErrNotReached] once one of them is away.
func (a *Adapter[L, T]) unlessAway(ctx context.Context, targets []string, wait func(context.Context) error) error {
	waiting, stop := context.WithCancel(ctx)
	defer stop()
	watched := make(chan error, 1)
	go func() {
		defer stop()
		watched <- a.awaitAbsence(waiting, targets)
	}()
	err := wait(waiting)
	stop()
	absence := <-watched
	switch {
	case err == nil:
		return nil
	case absence != nil && dwcp.Reason(err) == "":
		// Callers know an unconfirmed write by what the node would have answered in the end.
		err = &dwcp.Error{Status: http.StatusServiceUnavailable, Reason: "NotYet", Message: "not all targets have confirmed"}
	case absence == nil && dwcp.Reason(err) != "":
		absence = a.findAbsence(ctx, targets)
	}
	if absence == nil {
		return err
	}
	return explained(err, absence)
}

// explained adds its cause to an error. A node's refusal keeps its type, which callers may assert.
func explained(err, cause error) error {
	refusal, isRefusal := err.(*dwcp.Error)
	if !isRefusal {
		return fmt.Errorf("%w (%w)", cause, err)
	}
	copied := *refusal
	copied.Message, copied.Cause = fmt.Sprintf("%s (%s)", refusal.Message, cause), cause
	return &copied
}

// awaitAbsence returns why a target is away, or nil when ctx ends.
func (a *Adapter[L, T]) awaitAbsence(ctx context.Context, targets []string) error {
	for pause := firstLook; sleep(ctx, pause) == nil; pause = pollPause {
		if absence := a.findAbsence(ctx, targets); absence != nil {
			return absence
		}
	}
	return nil
}

// findAbsence returns nil also if the node does not say, as to a client that may only write.
func (a *Adapter[L, T]) findAbsence(ctx context.Context, targets []string) error {
	federation, err := a.config.Client.Federation(ctx)
	if err != nil {
		return nil
	}
	for _, cluster := range targets {
		peer := peerOf(federation, cluster)
		if peer.State == "left" {
			return fmt.Errorf("%w: %q was taken out: call RecoverFromPartition when it is back", ErrNotReached, cluster)
		}
		if a.options.FailWhileDown {
			if err := checkRoute(federation, cluster); err != nil {
				return err
			}
		}
	}
	return nil
}

func (a *Adapter[L, T]) await(ctx context.Context, cluster string, check func(dwcp.Federation, string) error) error {
	var obstacle error
	for {
		federation, err := a.config.Client.Federation(ctx)
		if err != nil {
			return errors.Join(obstacle, err)
		}
		if obstacle = check(federation, cluster); obstacle == nil {
			return nil
		}
		if err := sleep(ctx, pollPause); err != nil {
			return errors.Join(obstacle, err)
		}
	}
}

func peerOf(federation dwcp.Federation, cluster string) dwcp.Peer {
	for _, peer := range federation.Peers {
		if peer.Region == cluster {
			return peer
		}
	}
	return dwcp.Peer{}
}

func checkLink(federation dwcp.Federation, cluster string) error {
	peer := peerOf(federation, cluster)
	for _, link := range peer.Links {
		if peer.State == "linked" && link.State == "up" {
			return nil
		}
	}
	return fmt.Errorf("%w: the links to %q are %q: see `dwcp federation list`", ErrNotReached, cluster, peer.Links)
}

// checkRoute also accepts gossip, for a cluster that is not dialled.
func checkRoute(federation dwcp.Federation, cluster string) error {
	isDistant := len(peerOf(federation, cluster).Addresses) == 0
	for _, known := range federation.Regions {
		if isDistant && known.Region == cluster && known.HasRoute {
			return nil
		}
	}
	return checkLink(federation, cluster)
}

func sleep(ctx context.Context, pause time.Duration) error {
	select {
	case <-ctx.Done():
		return ctx.Err()
	case <-time.After(pause):
		return nil
	}
}
