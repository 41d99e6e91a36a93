"""A `keyed` cache from one session to the next: what is resumed, refused and freed."""

import itertools
import random
from dataclasses import replace

import pytest

from schemas.errors import BadUnitError
from schemas.kernels import library_of, load, source_of
from tests.harness.kernels import needs_compiler
from tests.harness.keyed_kernel import assert_same_resumption, unit_of
from tests.harness.sessions import AMS, IAD, SETTINGS, outbound, ship, tell
from transport.hde.kept import KEEP_S, WAITING_MAX, KeptCaches, PeerNode
from transport.hde.kernel import reference
from transport.hde.keyed import KeyedDecoder, KeyedEncoder, entity_of
from transport.hde.node_memory import NodeMemory, Share
from transport.messages import supported_capabilities
from transport.session.inbound import InboundSession

MIB = 1 << 20
FLEET = range(100)


def text(vm):
    return random.Random(vm).randbytes(100).hex().encode()


def reports(load_percent, vms=FLEET):
    return unit_of([(b"vm-%d" % vm, b"%s load %d" % (text(vm), load_percent)) for vm in vms])


class Link:
    """Two caches that know the fleet, and their session."""

    tokens = itertools.count()

    def __init__(self, memory_bytes=64 * MIB, load_percent=0):
        self.memory = NodeMemory(memory_bytes)
        self.encoder, self.decoder = KeyedEncoder(self.memory), KeyedDecoder(NodeMemory())
        self._connect()
        self.send(reports(load_percent))

    def _connect(self):
        ams, iad = (replace(node, capabilities=supported_capabilities()) for node in (AMS, IAD))
        settings = replace(SETTINGS, credit_bytes=64 * MIB)
        self.out = outbound(ams, settings=settings)
        self.into = InboundSession(iad, settings, next(self.tokens).to_bytes(16), 0)
        tell(self.out, self.into)
        self.into.use_cache(self.decoder)
        self.into.welcome({0: 0})
        tell(self.into, self.out)
        self.out.use_cache(self.encoder)

    def reconnect(self, deleted=(), *, arrives=True):
        """Return whether the sender resumes."""
        self.out.end_flow()
        self.into.end_flow()
        self._connect()
        return self.sweep(deleted, arrives=arrives)

    def sweep(self, deleted, *, arrives):
        unwanted = {name for name in self.encoder.names() if entity_of(name) in deleted}
        sweep = self.out.encode_sweep(unwanted, self.out.modes[0])
        if sweep and arrives:
            assert self.into.decode(self.into.take_unit(sweep)) is None
        return sweep is not None

    def send(self, raw, *, is_acknowledged=True):
        unit = ship(self.out, self.into, raw)
        assert self.into.decode(unit) == raw
        if is_acknowledged:
            self.into.acknowledge([unit], {})
            tell(self.into, self.out)
        return len(unit.payload) / len(FLEET)


@needs_compiler
def test_both_kernels_go_back_and_sweep_alike():
    compiled = load(library_of(source_of(reference)))
    for seed in range(40):
        assert_same_resumption(compiled, random.Random(seed))


@pytest.mark.parametrize("lost_sweeps", [0, 1, 2])
def test_lost_units_acknowledgements_and_sweeps_cost_no_known_entity(lost_sweeps):
    link = Link()
    link.send(reports(1), is_acknowledged=False)
    link.out.encode_unit(reports(2, range(150)))
    for vm in range(lost_sweeps):
        assert link.reconnect([f"vm-{vm}"], arrives=False)
        link.out.encode_unit(reports(3))

    assert link.reconnect()
    assert link.send(reports(4)) < 8


@pytest.mark.parametrize("deleted", ["vm-0", "vm-5"])  # the first is also the template
def test_a_sweep_into_a_silent_link_costs_only_the_entities_in_flight(deleted):
    link = Link()
    link.out.encode_unit(reports(1, [7]))
    link.sweep([deleted], arrives=False)

    assert link.reconnect()
    assert link.send(reports(2)) < 8


def test_resuming_and_removing_pack_no_other_entity_again(monkeypatch):
    monkeypatch.setattr("transport.hde.keyed.kernel", reference)
    link = Link()
    link.sweep(["vm-0"], arrives=True)  # the next template is not the youngest entity
    link.send(reports(0, [1]))
    link.out.encode_unit(unit_of([(b"host", b'{"another":"template"}')]))
    with monkeypatch.context() as patch:
        patch.delattr("transport.hde.kernel.cache.write_edits")
        assert link.reconnect(["vm-99"])

    assert link.send(reports(1)) < 8


def test_another_cache_with_as_many_steps_is_not_resumed():
    link = Link()
    link.decoder = Link().decoder

    assert not link.reconnect()
    assert link.send(reports(1)) > 100


def test_a_receiver_refuses_a_sweep_of_another_cache():
    link = Link()
    sweep = link.encoder.sweep((), MIB)

    with pytest.raises(BadUnitError, match="not held here"):
        Link().decoder.sweep(sweep)


def test_a_wrong_base_is_refused_and_heals_even_if_the_refusal_is_lost():
    link, impostor = Link(), Link(load_percent=5).decoder
    impostor.position, link.decoder = link.decoder.position, impostor
    assert link.reconnect()
    unit = ship(link.out, link.into, reports(1))
    with pytest.raises(BadUnitError):
        link.into.decode(unit)
    link.into.refuse_epoch(unit, "wrong", {})

    assert not link.reconnect()
    assert link.send(reports(1)) > 100


def test_more_in_flight_than_memory_allows_starts_afresh():
    link = Link(memory_bytes=MIB // 4)
    for load_percent in range(20):
        link.out.encode_unit(reports(load_percent))
        assert sum(link.memory._sizes(without=Share(link.memory))) <= MIB // 4

    assert not link.reconnect()
    assert link.send(reports(1)) > 100


def test_a_swept_entity_is_left_in_no_template_or_journal(monkeypatch):
    def remembered():
        cache = encoder._end._cache
        return repr((vars(cache), cache.journal.steps))

    monkeypatch.setattr("transport.hde.keyed.kernel", reference)
    encoder = KeyedEncoder(NodeMemory())
    encoder.open(b"token")
    for load_percent in range(2):
        encoder.encode(reports(load_percent, range(3)), MIB)
    traces = ("vm-0", text(0).decode())
    assert all(trace in remembered() for trace in traces)
    encoder.sweep(encoder.names()[:1], MIB)

    assert not any(trace in remembered() for trace in traces)


def used(caches, region, name, partitions=(0,)):
    cache = caches.lend(
        PeerNode(region, name), frozenset(partitions), KeyedEncoder(NodeMemory()), 0
    )
    cache.open(b"token")
    cache.encode(reports(0, [0]), MIB)
    cache.close()
    caches.expire(0, ())
    return cache


def test_a_cache_waits_for_an_hour_even_in_a_session_that_does_not_resume_it():
    caches = KeptCaches()
    waiting, unused, in_use = (used(caches, region, "node") for region in "abc")
    unused.open(b"next")
    in_use.open(b"token")
    caches.expire(KEEP_S - 1, ())
    assert waiting.has_cache
    caches.expire(KEEP_S, ())

    assert [cache.has_cache for cache in (waiting, unused, in_use)] == [False, False, True]


def test_a_cache_goes_when_other_nodes_have_all_its_partitions():
    caches = KeptCaches()
    replaced = used(caches, "iad", "old", (0, 1))
    used(caches, "iad", "second", (0,))
    used(caches, "gru", "stranger", (1,))
    assert replaced.has_cache
    used(caches, "iad", "third", (1,))

    assert not replaced.has_cache


def test_only_the_newest_caches_wait():
    caches = KeptCaches()
    oldest, *others = (used(caches, str(number), "node") for number in range(WAITING_MAX + 1))

    assert not oldest.has_cache
    assert all(cache.has_cache for cache in others)
