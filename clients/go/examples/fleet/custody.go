package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"path"
	"slices"

	"example.com/dwcp"
)

// custody says which host may boot a guest. Two hosts pass it back and forth during a move:
//
//	settled → offered → awaited → ordered → ended → settled, at the target
//	                                          └───→ returned → settled, at the source
//
// In each phase only one host may write the next step. It saves a step on its own disk before it
// acts on it or publishes it, and ignores lower steps. So neither a crash nor a stale read gives
// back a right that a host has given up. From ordered until settled, nobody boots the guest.
type custody struct {
	Step    int            `json:"step"`
	Phase   phase          `json:"phase"`
	Host    string         `json:"host"` // during a move, its source
	Target  string         `json:"target"`
	Outcome outcome        `json:"outcome"`
	Reason  string         `json:"reason"` // why the guest stayed
	Order   dwcp.MoveOrder `json:"order"`
}

type phase string

const (
	settled  phase = "settled"
	offered  phase = "offered"  // the target is to start a waiting QEMU
	awaited  phase = "awaited"  // the source is to order the move
	ordered  phase = "ordered"  // the source's node may have the order
	ended    phase = "ended"    // the target is to keep the guest, or end its QEMU
	returned phase = "returned" // the target will not run the guest
)

type outcome string

const (
	unknown outcome = "unknown"
	arrived outcome = "arrived"
	stayed  outcome = "stayed"
)

// runState is what QEMU calls it, or absent if there is no process.
type runState string

const (
	absent  runState = "absent"
	waiting runState = "inmigrate"
	running runState = "running"
	paused  runState = "paused"
)

const aliasPrefix = "qmp.in"

var errInDoubt = errors.New("its move is in doubt: run `fleet settle GUEST HOST` for the host with the newer disk")

// machine is one guest's place on a host.
type machine interface {
	load() (custody, error) // step 0 if none was saved
	save(custody) error
	boot() error                     // unless a QEMU exists
	startWaiting(alias string) error // likewise; its monitor gets this name too, and loses earlier ones
	state() (runState, error)
	endIfWaiting() (runState, error) // returns the state before
}

type mover interface {
	StartMove(context.Context, dwcp.MoveOrder) (dwcp.Move, error)
	Moves(context.Context) ([]dwcp.Move, error)
}

// keeper acts for one host on one guest. It keeps nothing in memory, so a restart is no special case.
type keeper struct {
	host    string
	inbound dwcp.MoveOrder // brings the guest to this host
	machine machine
	node    mover
}

// tend restarts the guest if it may, and takes the next step if that is this host's.
func (k keeper) tend(ctx context.Context, shared guest) error {
	current, err := k.machine.load()
	if err != nil {
		return err
	}
	if shared.Custody.Step > current.Step {
		current = shared.Custody
		if err := k.machine.save(current); err != nil {
			return err
		}
	}
	if current.Host == k.host && slices.Contains([]phase{settled, offered, awaited}, current.Phase) {
		if err := k.machine.boot(); err != nil {
			return err
		}
	}
	switch isSource, isTarget := current.Host == k.host, current.Target == k.host; {
	case isSource && current.Phase == settled:
		return k.offer(current, shared.Request)
	case isTarget && current.Phase == offered:
		return k.prepare(current)
	case isSource && current.Phase == awaited:
		return k.order(ctx, current)
	case isSource && current.Phase == ordered:
		return k.follow(ctx, current)
	case isTarget && current.Phase == ended:
		return k.keepOrReturn(current, shared.Request)
	case isSource && current.Phase == returned:
		return k.takeBack(current, shared.Request)
	}
	return nil
}

func (k keeper) enter(next phase, c custody) error {
	c.Step++
	c.Phase = next
	return k.machine.save(c)
}

func (k keeper) settleAt(host string, c custody) error {
	c.Outcome = stayed
	if host == c.Target {
		c.Outcome = arrived
	}
	c.Host, c.Target = host, ""
	return k.enter(settled, c)
}

func (k keeper) offer(c custody, wish request) error {
	if wish.Step != c.Step || wish.Settles || wish.Host == k.host {
		return nil
	}
	return k.enter(offered, custody{Step: c.Step, Host: c.Host, Target: wish.Host, Outcome: unknown})
}

// prepare gives each move a target path of its own. That identifies it even if the answer to its
// order is lost, and keeps a late order away from the QEMU of a later move.
func (k keeper) prepare(c custody) error {
	alias := fmt.Sprint(aliasPrefix, c.Step)
	if err := k.machine.startWaiting(alias); err != nil {
		c.Outcome, c.Reason = stayed, err.Error()
		return k.enter(returned, c)
	}
	c.Order = k.inbound
	c.Order.TargetPath = path.Join(path.Dir(c.Order.Path), alias)
	return k.enter(awaited, c)
}

// order sends the order at most once. If it is lost, the guest stays.
func (k keeper) order(ctx context.Context, c custody) error {
	if err := k.enter(ordered, c); err != nil {
		return err
	}
	_, err := k.node.StartMove(ctx, c.Order)
	return err
}

func (k keeper) follow(ctx context.Context, c custody) error {
	switch move, err := k.lastMove(ctx, c.Order); {
	case err != nil:
		return err
	case move.ID == "":
		c.Reason = "the source's node did not take the order, or has forgotten the move"
	case move.State == "done":
		c.Outcome = arrived
	case move.State != "failed" && move.State != "cancelled":
		return nil
	case move.IsGiven: // "failed" does not mean that it stayed
		return fmt.Errorf("restart this host's node to finish the handover: %s", move.Reason)
	default:
		c.Outcome, c.Reason = stayed, cmp.Or(move.Reason, move.State)
	}
	return k.enter(ended, c)
}

func (k keeper) lastMove(ctx context.Context, order dwcp.MoveOrder) (dwcp.Move, error) {
	moves, err := k.node.Moves(ctx)
	for _, move := range slices.Backward(moves) {
		if move.MoveOrder == order {
			return move, err
		}
	}
	return dwcp.Move{}, err
}

// keepOrReturn returns the guest only once the QEMU here has ended, so that a late order fails.
func (k keeper) keepOrReturn(c custody, wish request) error {
	if c.Outcome == arrived {
		return k.settleAt(k.host, c)
	}
	switch state, err := k.machine.endIfWaiting(); {
	case err != nil:
		return err
	case state == waiting:
		c.Outcome = stayed
		return k.enter(returned, c)
	case state == absent:
		return k.enter(returned, c)
	case state == running:
		return k.settleAt(k.host, c)
	case c.Outcome == stayed:
		return nil // the node ends this QEMU when it hears of the failure
	case wish.settles(c) && wish.Host == k.host:
		return k.settleAt(k.host, c)
	}
	return errInDoubt
}

// takeBack needs proof that the guest never ran at the target, or it would boot an outdated disk.
func (k keeper) takeBack(c custody, wish request) error {
	if c.Outcome == stayed {
		return k.settleAt(k.host, c)
	}
	switch state, err := k.machine.state(); {
	case err != nil:
		return err
	case state == running || state == paused:
		return k.settleAt(k.host, c)
	case wish.settles(c) && (wish.Host == k.host || state == absent):
		return k.settleAt(wish.Host, c)
	}
	return errInDoubt
}
