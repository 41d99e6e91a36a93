package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"path"
	"slices"
	"strings"

	"example.com/dwcp"
)

// custody says which host may boot a guest. Two hosts pass it back and forth during a move:
//
//	created → settled → offered → awaited → ordered → ended → settled, at the target
//	                                           │        └───→ returned → settled, at the source
//	                                           └────────────→ settled, at the source
//
// In each phase it is one host's turn to write the next step. It saves a step on its own disk before
// it acts on it or publishes it, and ignores lower steps. So neither a crash nor a stale read gives
// back a right that a host has given up. From ordered until settled, nobody boots the guest.
type custody struct {
	ID      string         `json:"id"` // two regions can each create a guest of one name
	Step    int            `json:"step"`
	Phase   phase          `json:"phase"`
	Host    hostID         `json:"host"` // during a move, its source
	Target  hostID         `json:"target"`
	Outcome outcome        `json:"outcome"`
	Reason  string         `json:"reason"` // why the guest stayed
	Order   dwcp.MoveOrder `json:"order"`
}

func (c custody) involves(host hostID) bool { return c.Host == host || c.Target == host }

// hostID is NAME@TAG. The tag belongs to a folder, so a namesake without the disks is another host.
type hostID string

func (id hostID) name() string { return string(id[:max(0, strings.LastIndex(string(id), "@"))]) }

type phase string

const (
	created  phase = "created"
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
	sent    runState = "postmigrate"
)

const (
	aliasPrefix    = "qmp.in"
	unseenStepsMax = 2 // a silent host can have gone from awaited to ended
)

var (
	errInDoubt  = errors.New("its move is in doubt, see README.md")
	errNoRecord = errors.New("this host has lost its custody.json: restore the guest's folder")
	errNamesake = errors.New("another guest has its name, and commands reach only that one")
	errStray    = errors.New("a QEMU without custody runs in its folder: end that")
)

// machine is one guest's place on a host.
type machine interface {
	load() (custody, error) // step 0 if none was saved
	save(custody) error
	boot() error                     // unless a QEMU exists
	startWaiting(alias string) error // likewise; its monitor gets this name too, and loses earlier ones
	state() (runState, error)
	endIf(...runState) (runState, error) // returns the state before
}

type mover interface {
	StartMove(context.Context, dwcp.MoveOrder) (dwcp.Move, error)
	Moves(context.Context) ([]dwcp.Move, error)
}

// keeper acts for one host on one guest. It keeps nothing in memory, so a restart is no special case.
type keeper struct {
	host    hostID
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
	next := shared.Custody
	isInvited := next.Phase == created || (next.Phase == offered && next.Target == k.host)
	switch {
	case current.Step == 0 && !next.involves(k.host):
		return nil
	case current.Step == 0 && !isInvited: // the disk may be lost too, and its QEMU may still run
		return errNoRecord
	case current.Step > 0 && next.Step > 0 && next.ID != current.ID:
		return errors.Join(errNamesake, k.act(ctx, current, request{}))
	case next.Step > current.Step:
		current = next
		if err := k.machine.save(current); err != nil {
			return err
		}
	}
	return k.act(ctx, current, shared.Request)
}

func (k keeper) act(ctx context.Context, current custody, wish request) error {
	if current.Host == k.host && slices.Contains([]phase{settled, offered, awaited}, current.Phase) {
		if err := k.machine.boot(); err != nil {
			return err
		}
	}
	switch isSource, isTarget := current.Host == k.host, current.Target == k.host; {
	case !isSource && !isTarget:
		return k.endLeftover()
	case isSource && current.Phase == created:
		return k.enter(settled, current)
	case isSource && current.Phase == settled:
		return k.offer(current, wish)
	case isTarget && current.Phase == offered:
		return k.prepare(current)
	case isSource && current.Phase == awaited:
		return k.order(ctx, current)
	case isSource && current.Phase == ordered:
		return k.follow(ctx, current)
	case isTarget && current.Phase == ended:
		return k.keepOrReturn(current)
	case isSource && current.Phase == returned:
		return k.takeBack(current, wish)
	case wish.settles(current) && wish.Host == k.host && current.Phase != returned:
		return k.settleAlone(current)
	}
	return nil
}

func (k keeper) enter(next phase, c custody) error {
	c.Step++
	c.Phase = next
	return k.machine.save(c)
}

func (k keeper) settleAt(host hostID, c custody) error {
	c.Outcome = stayed
	if host == c.Target {
		c.Outcome, c.Reason = arrived, ""
	}
	c.Host, c.Target = host, ""
	return k.enter(settled, c)
}

// settleAlone goes on without a silent host, and outranks the steps that it may have saved. That is
// safe for a source that has ordered nothing, and for a target that runs the guest.
func (k keeper) settleAlone(c custody) error {
	if c.Target == k.host {
		if state, err := k.machine.state(); err != nil {
			return err
		} else if state != running {
			return fmt.Errorf("it cannot be settled here while its QEMU is %s", state)
		}
	}
	c.Step += unseenStepsMax
	c.Reason = "the offer was withdrawn"
	return k.settleAt(k.host, c)
}

// endLeftover ends the QEMU that an earlier move has left at a host that does not have the guest.
func (k keeper) endLeftover() error {
	state, err := k.machine.endIf(waiting, paused, sent)
	if state == running {
		return errStray
	}
	return err
}

func (k keeper) offer(c custody, wish request) error {
	if wish.Step != c.Step || wish.Settles || wish.Host == k.host {
		return nil
	}
	return k.enter(offered, custody{ID: c.ID, Step: c.Step, Host: c.Host, Target: wish.Host, Outcome: unknown})
}

// prepare gives each move a target path of its own. That identifies it even if the answer to its
// order is lost, and keeps a late order away from the QEMU of a later move.
func (k keeper) prepare(c custody) error {
	alias := fmt.Sprint(aliasPrefix, c.Step)
	err := k.endLeftover()
	if err == nil {
		err = k.machine.startWaiting(alias)
	}
	if err != nil {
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
	default: // without a word from the target, whose death may be the cause
		c.Reason = cmp.Or(move.Reason, move.State)
		return k.settleAt(k.host, c)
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
func (k keeper) keepOrReturn(c custody) error {
	if c.Outcome == arrived {
		return k.settleAt(k.host, c)
	}
	switch state, err := k.machine.endIf(waiting); {
	case err != nil:
		return err
	case state == waiting:
		c.Outcome = stayed
		return k.enter(returned, c)
	case state == absent:
		return k.enter(returned, c)
	case state == running:
		return k.settleAt(k.host, c)
	default: // a failed switchover leaves a paused QEMU too, while the guest runs at the source
		return fmt.Errorf("%w: the QEMU at %s is %s", errInDoubt, c.Order.TargetPath, state)
	}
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
	return fmt.Errorf("%w: did the target start the guest at %s?", errInDoubt, c.Order.TargetPath)
}
