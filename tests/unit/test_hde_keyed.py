"""The encoding `keyed`: what it saves, what it remembers, and with whom it is used."""

import json
import random
import uuid
from dataclasses import replace

import pytest

from schemas.errors import BadUnitError
from schemas.kernels import library_of, load, source_of
from schemas.registry import encode_event
from tests.harness.kernels import needs_compiler
from tests.harness.keyed_kernel import assert_same_results, unit_of
from tests.harness.sessions import AMS, IAD, SETTINGS, inbound, outbound, ship, tell
from transport.hde.flow import FlowDecoder, FlowEncoder, FlowSettings, NodeMemory
from transport.hde.kernel import reference
from transport.hde.keyed import IS_COMPILED, KeyedDecoder, KeyedEncoder, event_headers, kernel
from transport.hde.node_memory import Share
from transport.hde.unit import Encoding, read_unit_header
from transport.messages import KEYED_DELTAS, supported_capabilities

MIB = 1 << 20


def document(vm, load_percent):
    dice = random.Random(vm)
    disks = [{"id": str(uuid.UUID(int=dice.getrandbits(128))), "bus": "virtio"} for _ in range(4)]
    return json.dumps({"load": load_percent, "disks": disks, "note": "general purpose " * 20})


def put(vm, load_percent):
    return {
        "change_id": "c",
        "entity_id": f"vm-{vm}",
        "entity_type": "vm",
        "operation": "put",
        "document": document(vm, load_percent),
        "deltas": [],
        "origin_region": "ams",
    }


def records(shape, vms, load_percent):
    changes = [put(vm, load_percent) for vm in vms]
    if shape == "batch":
        return [(None, encode_event("StateBatch", {"producer": "p", "changes": changes}))]
    if shape == "json":
        line = '{"document": %(document)s, "entity": "%(entity_id)s"}'
        return [(None, (line % change).encode()) for change in changes]
    return [(c["entity_id"].encode(), encode_event("StateChange", c)) for c in changes]


class Flow:
    """Its window is too small to hold a fleet."""

    def __init__(self, sender_bytes=256 * MIB, receiver_bytes=256 * MIB):
        self.encoder = FlowEncoder(FlowSettings(window_log=10, memory=NodeMemory(sender_bytes)))
        self.decoder = FlowDecoder(MIB, FlowSettings(memory=NodeMemory(receiver_bytes)))

    def send(self, raw, mode=None):
        self.encoder.granted_bytes = self.decoder.grant()
        unit = self.encoder.encode(raw, mode=mode)
        assert self.decoder.decode(unit) == raw
        return unit

    def report(self, vms, load_percent, shape="put", partition=0):
        """Return the bytes for each VM."""
        groups = [vms[at : at + 50] for at in range(0, len(vms), 50)]
        units = [unit_of(records(shape, group, load_percent), partition) for group in groups]
        return sum(len(self.send(raw)) for raw in units) / len(vms)


@needs_compiler
def test_both_kernels_give_the_same_bytes_and_restore_every_unit():
    compiled = load(library_of(source_of(reference)))
    for seed in range(150):
        assert_same_results(compiled, random.Random(seed))


@pytest.mark.parametrize("shape", ["put", "json", "batch"])
def test_a_known_entity_costs_a_few_bytes_on_any_partition_or_alias(shape):
    flow, vms = Flow(), list(range(200))
    assert flow.report(vms, 1, shape) > 64
    random.Random(1).shuffle(vms)

    assert flow.report(vms, 250, shape, partition=1_027) < 6


def test_a_patch_does_not_displace_the_document():
    flow, vms = Flow(), range(100)
    flow.report(vms, 1)
    deltas = [{"path": "/load", "operation": "set", "value": 5}]
    patches = [
        put(vm, 0) | {"operation": "patch", "document": None, "deltas": deltas} for vm in vms
    ]
    flow.send(unit_of([(None, encode_event("StateChange", patch)) for patch in patches]))

    assert flow.report(vms, 2) < 6


def test_a_fleet_is_held_in_a_fraction_of_its_text():
    end = kernel.Encoder(event_headers())
    raw = unit_of(records("put", range(200), 1))
    end.encode(raw, MIB)

    assert 200 * 64 < end.size_bytes() < len(raw) / 4


@pytest.mark.parametrize("short_end", ["sender_bytes", "receiver_bytes"])
@pytest.mark.parametrize(("count", "share_max"), [(200, 0.1), (400, 0.6), (800, 0.9)])
def test_a_fleet_that_reports_in_turn_loses_its_gain_gradually(short_end, count, share_max):
    flow = Flow(**{short_end: 4 * 32_000})  # room for 200
    first, *_, last = (flow.report(range(count), turn) for turn in range(4))

    assert share_max - 0.25 < last / first < share_max


def test_a_new_fleet_takes_the_place_of_one_that_fell_silent():
    flow = Flow(receiver_bytes=4 * 16_000)
    flow.report(range(1_000, 1_150), 1)
    costs = [flow.report(range(80), turn) for turn in range(20)]

    assert costs[1] > 20
    assert costs[-1] < 10


def test_a_change_of_level_keeps_the_cache_and_a_refusal_does_not():
    flow, strong = Flow(), FlowSettings(adapts_level=True).keyed_modes[1]
    flow.report(range(50), 1)
    raw = unit_of(records("put", range(50), 2))
    assert len(flow.send(raw, strong)) < 300

    flow.encoder.reset()

    assert len(flow.send(raw, strong)) > 3_000


def test_a_peer_that_refuses_every_keyed_epoch_gets_the_window():
    flow, raw, codecs = Flow(), unit_of(records("put", [1], 1)), []
    for _ in range(6):
        codecs.append(read_unit_header(flow.send(raw)).codec)
        flow.encoder.reset()

    assert codecs == [Encoding.KEYED] * 4 + [Encoding.WINDOW] * 2


def test_more_than_was_granted_is_refused():
    raw, decoder = unit_of([]), KeyedDecoder(NodeMemory(MIB))
    content = KeyedEncoder(NodeMemory()).encode(raw, decoder.grant() + 1_024)

    with pytest.raises(BadUnitError, match="was not granted"):
        decoder.decode(content, len(raw))


def test_flows_share_the_memory_of_a_node_and_a_late_one_gets_its_part():
    memory, shares = NodeMemory(256 * MIB), []
    for count in range(1, 9):
        shares.append(Share(memory))
        for _ in range(20):
            for share in shares:
                share.used_bytes = share.renew()
                assert sum(one.size_bytes for one in shares) <= 256 * MIB
        sizes = [share.used_bytes / MIB for share in shares]
        assert min(64, 200 / count) <= min(sizes) <= max(sizes) <= 64


def linked(sender_has, receiver_has, flow):
    def identity(node, has_keyed):
        lacking = set() if has_keyed else {KEYED_DELTAS}
        return replace(node, capabilities=supported_capabilities() - lacking)

    settings = replace(SETTINGS, credit_bytes=MIB, flow=flow)
    out = outbound(identity(AMS, sender_has), settings=settings)
    into = inbound(identity(IAD, receiver_has), settings)
    tell(out, into)
    into.welcome({0: 0})
    tell(into, out)
    return out, into


@pytest.mark.parametrize(
    ("sender_has", "receiver_has", "threshold", "encoding"),
    [
        (True, True, 0.6, Encoding.KEYED),
        (True, False, 0.6, Encoding.WINDOW),
        (False, True, 0.6, Encoding.WINDOW),
        (True, True, 1, Encoding.WINDOW),
    ],
)
def test_the_first_unit_is_keyed_if_both_ends_can(sender_has, receiver_has, threshold, encoding):
    out, into = linked(sender_has, receiver_has, FlowSettings(bandwidth_threshold=threshold))
    raw = unit_of(records("put", [1], 1))
    unit = ship(out, into, raw)

    assert into.decode(unit) == raw
    assert read_unit_header(unit.payload).codec == out.modes[0].encoding == encoding


def test_only_a_node_with_the_compiled_kernel_announces_it():
    assert (KEYED_DELTAS in AMS.capabilities) == IS_COMPILED


def test_acknowledgements_let_the_cache_grow_and_an_ended_session_frees_it():
    memory = NodeMemory(8 * 32_000)
    out, into = linked(sender_has=True, receiver_has=True, flow=FlowSettings(memory=memory))
    newcomer = Share(memory)
    for vm in range(0, 300, 20):
        unit = ship(out, into, unit_of(records("put", range(vm, vm + 20), 1)))
        into.decode(unit)
        into.acknowledge([unit], {})
        tell(into, out)
    assert len(ship(out, into, unit_of(records("put", range(300), 2))).payload) < 1_000
    assert sum(memory._sizes(without=newcomer)) > 32_000

    out.end_flow()
    into.end_flow()

    assert sum(memory._sizes(without=newcomer)) <= 32_000
