package main

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"

	"example.com/dwcp"
)

// world has two hosts and one guest. Like QEMU, it does nothing to protect the guest.
type world struct {
	t         *testing.T
	seed      uint64
	dice      *rand.Rand
	hasFaults bool
	hosts     [2]*fakeHost
	newest    *fakeHost // has the guest's last write
	published []custody
	request   request
}

// fakeHost is a machine and its node.
type fakeHost struct {
	*world
	name      hostID
	alias     string
	withdrawn string // the alias whose QEMU the other node is to end
	other     *fakeHost
	saved     custody
	qemu      runState
	moves     []dwcp.Move
	inFlight  []dwcp.MoveOrder
}

type crash struct{}

func (w *world) strikes(oneIn int) bool { return w.hasFaults && w.dice.IntN(oneIn) == 0 }

// effect lets the service die, or see an error, before or after anything that it does.
func (w *world) effect(apply func()) error {
	for _, part := range []func(){func() {}, apply} {
		part()
		if w.strikes(15) {
			panic(crash{})
		}
		if w.strikes(30) {
			return errors.New("no answer")
		}
	}
	return nil
}

func (h *fakeHost) run() {
	if h.other.qemu == running || h.newest != h {
		h.t.Fatalf("seed %d: %s runs the guest twice, or on an old disk: %+v", h.seed, h.name, h.saved)
	}
	h.qemu = running
}

func (h *fakeHost) load() (custody, error)   { return h.saved, nil }
func (h *fakeHost) save(c custody) error     { return h.effect(func() { h.saved = c }) }
func (h *fakeHost) state() (runState, error) { return h.qemu, h.effect(func() {}) }
func (h *fakeHost) boot() error              { return h.when(absent, h.run) }

func (h *fakeHost) startWaiting(alias string) error {
	h.alias = alias
	return h.when(absent, func() { h.qemu = waiting })
}

func (h *fakeHost) when(state runState, apply func()) error {
	if h.qemu != state {
		return nil
	}
	return h.effect(apply)
}

func (h *fakeHost) endIf(states ...runState) (runState, error) {
	before := h.qemu
	if !slices.Contains(states, before) {
		return before, nil
	}
	return before, h.effect(func() { h.qemu = absent })
}

func (h *fakeHost) Moves(context.Context) ([]dwcp.Move, error) { return h.moves, h.effect(func() {}) }

func (h *fakeHost) StartMove(_ context.Context, order dwcp.MoveOrder) (dwcp.Move, error) {
	err := h.effect(func() { h.inFlight = append(h.inFlight, order) })
	if err == nil {
		h.takeOrder(len(h.inFlight) - 1)
	}
	return dwcp.Move{}, err
}

func (h *fakeHost) takeOrder(index int) {
	order := h.inFlight[index]
	h.inFlight = append(h.inFlight[:index], h.inFlight[index+1:]...)
	for _, move := range h.moves {
		if move.MoveOrder == order && move.State == "moving" {
			return
		}
	}
	h.moves = append(h.moves, dwcp.Move{MoveOrder: order, ID: fmt.Sprint(h.dice.Uint64()), State: "moving"})
}

func (h *fakeHost) advance(move *dwcp.Move) {
	switch reaches := move.TargetPath == h.other.alias; {
	case move.Phase == "" && h.qemu == running && reaches && h.other.qemu == waiting && !h.strikes(5):
		h.qemu, h.other.qemu = "postmigrate", paused
		move.Phase, move.IsGiven = "handover", true
	case move.Phase == "" && reaches && h.other.qemu == waiting && h.strikes(2): // in the switchover
		h.other.qemu, move.State = paused, "failed"
		h.withdrawn = move.TargetPath
	case move.Phase == "handover" && reaches && h.other.qemu == paused:
		h.newest, move.Phase = h.other, "arrived"
		h.other.run()
	case move.Phase == "arrived":
		if h.qemu == "postmigrate" {
			h.qemu = absent
		}
		move.State = "done"
	default:
		if move.IsGiven && h.qemu == "postmigrate" {
			h.run()
		}
		move.State, move.IsGiven = "failed", false
	}
}

func (h *fakeHost) stepNode() {
	if h.withdrawn == h.other.alias && h.other.qemu == paused && (!h.hasFaults || h.strikes(10)) {
		h.other.qemu = absent
	}
	if len(h.inFlight) > 0 && h.strikes(8) {
		h.takeOrder(0)
	}
	for index := range h.moves {
		if h.moves[index].State == "moving" {
			h.advance(&h.moves[index])
			return
		}
	}
	if h.strikes(4) { // a restarted node forgets the moves that have ended
		h.moves = nil
	}
}

func (w *world) latest() custody { return w.published[len(w.published)-1] }

func (h *fakeHost) stepService() {
	defer func() {
		if cause := recover(); cause != nil && cause != (crash{}) {
			panic(cause)
		}
	}()
	shared := guest{h.latest(), h.request}
	if h.strikes(5) {
		shared.Custody = h.published[h.dice.IntN(len(h.published))]
	}
	err := keeper{h.name, dwcp.MoveOrder{To: string(h.name)}, h, h}.tend(context.Background(), shared)
	if errors.Is(err, errInDoubt) && h.qemu == absent && h.other.qemu == absent {
		h.request = request{Step: h.saved.Step, Host: h.newest.name, Settles: true}
	}
	if h.saved.Step > shared.Custody.Step {
		_ = h.effect(func() { h.published = append(h.published, h.saved) })
	}
}

func (w *world) step() {
	host := w.hosts[w.dice.IntN(2)]
	switch {
	case w.strikes(20):
		host.qemu = absent
	case w.strikes(4) && w.latest().Phase == settled:
		w.request = request{Step: w.latest().Step, Host: host.name}
	case w.strikes(10) && w.latest().Phase != returned: // only there is the operator trusted
		w.request = request{Step: w.latest().Step, Host: host.name, Settles: true}
	case w.dice.IntN(3) == 0:
		host.stepNode()
	default:
		host.stepService()
	}
}

func newWorld(t *testing.T, seed uint64) *world {
	w := &world{t: t, seed: seed, dice: rand.New(rand.NewPCG(seed, 0))}
	first := &fakeHost{world: w, name: "h1", qemu: absent}
	first.other = &fakeHost{world: w, name: "h2", qemu: absent, other: first}
	w.hosts, w.newest = [2]*fakeHost{first, first.other}, first
	w.published = []custody{{Step: 1, Phase: created, Host: first.name}}
	return w
}

// moveUntil takes a move without faults to a phase.
func moveUntil(t *testing.T, wanted phase) (source, target *fakeHost) {
	w := newWorld(t, 0)
	w.request = request{Step: 2, Host: "h2"}
	for w.latest().Phase != wanted {
		w.step()
	}
	return w.hosts[0], w.hosts[1]
}

// supervises tells whether a host restarts the guest while the other one is silent.
func (h *fakeHost) supervises() bool {
	h.stepService()
	h.qemu = absent
	h.stepService()
	return h.qemu == running && h.latest().Phase == settled
}

func TestTheSourceGoesOnAfterTheTargetHasDied(t *testing.T) {
	source, target := moveUntil(t, ordered)
	target.qemu = absent
	source.stepNode()
	if !source.supervises() {
		t.Errorf("%+v", source.saved)
	}
}

func TestAnOfferToASilentTargetIsWithdrawn(t *testing.T) {
	source, target := moveUntil(t, offered)
	target.stepService()
	source.published = source.published[:len(source.published)-1]
	source.request = request{Step: source.saved.Step, Host: source.name, Settles: true}
	isSupervised := source.supervises()
	target.stepService()
	if !isSupervised || target.qemu != absent {
		t.Errorf("%+v, and the target's QEMU is %s", source.saved, target.qemu)
	}
}

func TestTheTargetKeepsARunningGuestWhoseSourceHasDied(t *testing.T) {
	source, target := moveUntil(t, ordered)
	target.request = request{Step: source.saved.Step, Host: target.name, Settles: true}
	source.stepNode()
	source.stepNode()
	if !target.supervises() {
		t.Errorf("%+v", target.saved)
	}
}

func TestAHostThatLostTheGuestsFolderBootsNothing(t *testing.T) {
	source, _ := moveUntil(t, offered)
	source.saved, source.qemu = custody{}, absent
	source.stepService()
	if source.qemu != absent {
		t.Errorf("%+v", source.saved)
	}
}

func TestAGuestIsNotMovedOntoTheDiskOfItsNamesake(t *testing.T) {
	_, target := moveUntil(t, offered)
	namesake := custody{ID: "other", Step: 2, Phase: settled, Host: target.name}
	target.saved, target.qemu = namesake, paused
	target.stepService()
	if target.saved != namesake || target.qemu != paused {
		t.Errorf("%+v is %s", target.saved, target.qemu)
	}
}

func TestAGuestRunsOnceThroughCrashesStaleReadsAndLateOrders(t *testing.T) {
	endings := map[string]int{}
	for seed := range uint64(1000) {
		w := newWorld(t, seed)
		for step := range 800 {
			w.hasFaults = step < 600
			w.step()
		}
		if last := w.latest(); last.Phase != settled || last.Host != w.newest.name || w.newest.qemu != running {
			t.Fatalf("seed %d: the guest is %s after the faults: %+v", seed, w.newest.qemu, last)
		}
		endings[fmt.Sprint(w.latest().Outcome, w.request.Settles)]++
	}
	if len(endings) < 4 {
		t.Errorf("a guest should arrive and stay, each with and without an operator: %v", endings)
	}
}
