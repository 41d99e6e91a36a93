"""`python -m tests.harness.upgrade.record COMMIT`: record what a release stores and answers.

This file starts itself again inside the release, so all imports below are then that release's.
The tests that continue from a recording describe its scenario.
"""

import contextlib
import gzip
import itertools
import json
import shutil
import subprocess
import sys
import tempfile
import time
from functools import partial
from pathlib import Path
from unittest.mock import patch

import pytest

from connectors.log import EpochOffset, NewRecord, TopicSpec
from connectors.memory import MemoryLog
from dwcp import __version__
from schemas import registry
from schemas.errors import NodeError, OutcomeUnknownError
from schemas.partitioning import partition_of
from streams import topics
from streams.mirror.model.problems import Problem
from streams.mirror.model.seams import Seam
from streams.mirror.positions.records import Position, position_record
from streams.mirror.registry.kept_ids import kept_ids_warning
from streams.mirror.rules.rule import Rule
from streams.mirror.rules.stored import stored_rule
from streams.move.host.notes import Journal
from streams.ownership import assignment
from streams.state.crdt.coverage import Coverage
from streams.state.crdt.partition import PartitionState
from streams.state.snapshots.format import MANIFEST_KEY, encode_bucket, encode_manifest
from tests.harness.acls import APPLICATIONS, enforce
from tests.harness.erasures import carried_out, finished, request_erasure
from tests.harness.events import header_before_switch
from tests.harness.growing import RESIDENCY, WRITES
from tests.harness.operations import record as operations
from tests.harness.releases import RELEASES, unpack_release
from tests.harness.simulated import tables
from tests.harness.simulated.guest_move import GuestMove
from tests.harness.simulated.lost_region import Loss, around_appends
from tests.harness.simulated.mirror_regions import Regions
from tests.harness.simulated.nodes.seams import Timers
from tests.harness.simulated.region_loss import FAILOVER, protected_regions
from tests.harness.simulated.service_logs.calls import entries
from tests.harness.simulated.service_logs.regions import LogWorld
from tests.harness.upgrade.recorded import RECORDINGS
from tests.harness.virtual_time import run
from tests.harness.waiting import pause_s
from tests.harness.web_node import ON, encrypted, one_region, web_world
from transport.messages import supported_capabilities

MOVE_STAGES = ("has_migrated", "is_given")
EVENT_TIME = "2025-12-31T23:59:00Z"  # a minute before virtual time begins
MISPLACED_STATE = {"partition_count": 2, "merge_rules": 2}
TABLE_SCHEMA = {"type": "record", "name": "Order", "fields": [{"name": "n", "type": "long"}]}
_MASTER_KEY = {"kty": "oct", "alg": "A256GCM", "kid": "zeros", "k": "A" * 43}
_DISKS = {"disks": [{"gb": 1}, {"gb": 2}]}
# By entity, the changes that producers in `eu` and `us` make in turn.
_CASES = {
    "plain": [{"type": "vm", "document": {"a": 1, "b": 2}}, {"patch": {"/c": 3}, "remove": ["/a"]}],
    "stock": [{"document": {"n": 100}}, {"add": {"/n": -1}}],
    "counter": [{"add": {"/n": 2}}, {"add": {"/n": 5}}],
    "reset": [{"add": {"/n": 2}}, {"document": {"n": 50}}],
    "set": [{"insert": {"/s": ["a", "b"]}}, {"insert": {"/s": ["c"]}}],
    "array": [{"document": _DISKS}, {"patch": {"/disks/0/gb": 50}}],
    "deleted": [{"document": {"a": 1}}, {"add": {"/n": 1}}, {"document": None}],
    "again": [{"insert": {"/admins": ["ann"]}}, {"document": None}, {"document": {"owner": "bob"}}],
    "lease": [{"document": {}, "ttl_s": 86_400}],
}


def configure_federation(world):
    """Give `eu` and `us` the files with which `record_federation` runs them."""
    for region in world:
        state = {"partition_count": 2, "merge_rules": 2, "merged_topic": True}
        region.configure(state=state, residency=RESIDENCY, consensus=ON)
    _encrypt_secrets(world)


def configure_defaults(world):
    """Give `eu` and `us` the files with which `record_rules` begins."""
    for region in world:
        region.configure(state={"partition_count": 2, "snapshot_interval_s": 3_600})
    _encrypt_secrets(world)


def _encrypt_secrets(world):
    """Only `eu` gets the master key."""
    for region in world:
        region.configure(mirror=ON)
    (world.folder / "keys.json").touch(0o600)
    (world.folder / "keys.json").write_text(json.dumps({"keys": [_MASTER_KEY]}))
    world["eu"].configure(**encrypted(world.folder, "secrets"))


async def interrupt_move(world, stage):
    """Start east and west, and kill east when a move's note has that field set; return the move."""
    for region in world:
        region.configure(move={"folder": world.folder / region.name})
    await world.start()
    await pause_s(2)
    source, record = world["east"].node, Journal.record
    move = GuestMove("vm", source, world["west"].node)

    def record_and_die(journal, **changes):
        record(journal, **changes)
        if changes.get(stage):
            world["east"].kill()

    with patch.object(Journal, "record", record_and_die):
        await move.start()
        await world.until(lambda: source.is_killed, 60, stage)
    return move


async def record_moves(folder):
    for stage in MOVE_STAGES:
        with patch("streams.move.host.notes.own_host_ids", return_value=["a host"]):
            async with web_world(["east", "west"]) as world:
                await interrupt_move(world, stage)
                for notes in world.folder.glob("*/.dwcp-*"):
                    shutil.copytree(notes, folder / "move" / stage / notes.name, dirs_exist_ok=True)


async def record_federation(folder):
    async with web_world(["eu", "us"], Timers.BESIDE_STATE) as world:
        configure_federation(world)
        await world.start()
        eu, us = world
        await eu.elected()
        for name, change in WRITES:
            await world[name].node.write(change)
            await pause_s(0.3)
        await eu.node.write({"entity": "lease", "document": {}, "ttl_s": 20})
        await _count(eu, "in-snapshot", 1)
        await _snapshot_and_delete_logs(world)
        await _count(eu, "in-log", 10)

        await _post(eu, "/keys/destroy", {"subject": "erased/1", "erase": True})
        await _post(eu, "/kv/jobs/next", {"value": 7})
        eu.cluster.create(TopicSpec("orders", 1))
        await eu.open_log().append("orders", 0, [NewRecord(None, b"%d" % n) for n in range(3)])
        eu.cluster.group_offsets["billing"] = {("orders", 0): 1}
        await _post(us, "/mirror", {"from": "eu", "topic": "orders", "same_name": True})
        await _post(eu, "/mirror/groups", {"group": "billing", "home": "eu"})
        await world.until(lambda: us.cluster.group_offsets.get("billing"), 60, "a synced group")
        for region in world:
            await _save(region.cluster, folder / f"federation-{region.name}.jsonl")


async def record_rules(folder, *, switches):
    name = "switched" if switches else "unswitched"
    async with web_world(["eu", "us"], Timers.BESIDE_STATE) as world:
        configure_defaults(world)
        await world.start()
        eu, us = world
        await _write_cases(world, "first")
        fields = {"add": {"/n": 1}, "insert": {"/s": ["Ann"]}}
        await eu.node.write({"entity": "people/erased"} | fields)
        for subject in ("secrets/erased", "people/erased"):
            await eu.node.write({"entity": subject, "document": {"name": "Ann"}})
            await request_erasure(eu.node, subject)
        await finished([eu, us])
        await world.until(lambda: _is_segment_closed(eu), 3_600, "the end of a segment")
        await _snapshot_and_delete_logs(world)
        await _write_cases(world, "second")
        if switches:
            await _switch_and_write(world)
            await _snapshot_and_delete_logs([us])

        for region in world:
            region.kill()
        for case, changes in _CASES.items():
            for change in changes:
                await _produce(eu, {"entity": f"backlog/{case}"} | change)
                await pause_s(0.01)
        await _produce(us, {"entity": "first/counter", "add": {"/n": 100}})
        for region in world:
            await _save(region.cluster, folder / f"{name}-{region.name}.jsonl")

        await world.start()
        await pause_s(5)
        answers = {region.name: await state_answers(region) for region in world}
        (folder / f"{name}.json").write_text(json.dumps(answers, indent=1) + "\n")


async def state_answers(region):
    """Return the answer for each entity, also a deleted one, and the ids of the dead letters."""
    entities = {}
    for line in await region.node.lines("/state?deleted=true"):
        status, answer = await region.node.get(f"/state/{line['entity']}")
        lasting = ("type", "document", "version", "etag", "content_etag", "expires_at_ms")
        entities[line["entity"]] = {"status": status} | {key: answer.get(key) for key in lasting}
    letters = sorted({_text(record.key) for record in region.stored(topics.DEADLETTER)})
    return {"entities": entities, "letters": letters}


async def _write_cases(world, prefix):
    for case, changes in _CASES.items():
        for region, change in zip(itertools.cycle(world), changes):
            await _produce(region, {"entity": f"{prefix}/{case}"} | change)
            await pause_s(1)
    await world["us"].node.write({"entity": f"{prefix}/set", "discard": {"/s": ["a"]}})
    secret = {"entity": f"secrets/{prefix}"}
    await world["eu"].node.write(secret | {"document": {"pin": 1}}, secret | {"patch": {"/n": 1}})
    world.cut("eu", "us")
    for region in world:
        rivals = {"patch": {"/last": region.name}, "concurrent": {"/all": region.name}}
        await region.node.write({"entity": f"{prefix}/concurrent"} | rivals)
        await pause_s(0.1)
    world.heal()
    await pause_s(5)


async def _switch_and_write(world):
    eu, us = world
    for region in world:
        region.kill()  # a stop would take snapshots
        region.configure(state={"merge_rules": 2})
    await world.start()
    await pause_s(10)
    await _write_cases(world, "third")
    await _produce(eu, {"entity": "second/counter", "add": {"/n": 10}})
    await us.node.write({"entity": "second/set", "discard": {"/s": ["b"]}})
    await _produce(us, {"entity": "second/reset", "patch": {"/n": 0}})
    await _produce(eu, {"entity": "second/again", "document": None})
    await eu.node.write({"entity": "overtaken", "document": {"l": [1]}})
    await pause_s(2)

    eu.kill()
    append = json.dumps({"entity": "overtaken", "patch": {"/l/-": 2}}).encode()
    elsewhere = 1 - partition_of("overtaken", 2)
    await eu.open_log().append(topics.STATE, elsewhere, [NewRecord(b"overtaken", append)])
    await pause_s(0.01)
    await _produce(eu, {"entity": "overtaken", "patch": {"/l/-": 3}})
    await world.start()
    await pause_s(10)


async def _produce(region, change):
    """Write to a region of two partitions, whose nodes need not run."""
    record = NewRecord(change["entity"].encode(), json.dumps(change).encode())
    await region.open_log().append(topics.STATE, partition_of(change["entity"], 2), [record])


def _is_segment_closed(region):
    return any(record.key == b"end-of-segment" for record in region.stored("dwcp.keys"))


async def record_table_letter(folder):
    async with tables.sites("east", "west") as (east, west):
        await east.region.world.start()
        for site in (east, west):
            site.create()
            await site.add()
        east.produce("readable", {"n": 1})
        east.produce("unreadable", b"{")
        await pause_s(20)
        for site in (east, west):
            await _save(site.cluster, folder / f"letter-{site.region.name}.jsonl")


async def record_consensus(folder):
    async with one_region(consensus=ON) as region:
        leader = await region.elected()
        first = (await _post(region, "/sessions/jobs", {}))["session"]
        lock = {"value": "first", "expected": 0, "ttl_ms": 30_000}
        await _post(region, "/kv/locks/scheduler", lock | {"session": first, "sequence": 1})
        with patch.object(leader.agent, "_is_snapshot_due", return_value=True):
            await _post(region, "/kv/jobs/count", {"add": 1, "session": first, "sequence": 2})
            await pause_s(0.1)
        second = (await _post(region, "/sessions/jobs", {}))["session"]
        await _post(region, "/kv/jobs/count", {"add": 10, "session": second, "sequence": 1})
        await _save(region.cluster, folder / "consensus.jsonl")


async def record_service_log(folder):
    async with LogWorld() as world:
        a, b, _ = world
        (await a.append(entries(1, 6), regions=["b", "c"], failover=True, wait="all")).ok()
        (await a.store_snapshot(entries(1, 4), trim="true", wait="all")).ok()
        await world.separate(a)
        (await a.append(entries(7, 8), wait="none")).ok()
        (await b.promote()).ok()
        (await b.append(entries(7, 9, term=2), wait="one")).ok()
        await world.reunite()
        await pause_s(20)
        (await b.store_snapshot(entries(1, 5), trim="true", wait="all")).ok()
        gap = {"previous_index": 9, "previous_term": 2}
        (await b.append(entries(12, 12, term=2), wait="all", **gap)).ok()
        await pause_s(5)
        for region in world:
            await _save(region.cluster, folder / f"log-{region.name}.jsonl")


async def record_failback(folder):
    def lose_answer():
        raise OutcomeUnknownError("no answer")

    async with Regions() as regions:
        for cluster in regions.kafka.values():
            await enforce(cluster, *APPLICATIONS)
        loss = Loss(regions, is_direct=False)
        settings = {"cleanup.policy": "compact", "message.timestamp.type": "LogAppendTime"}
        await loss.begin("x=old y=old", settings, billing=2)
        await loss.lose("x=1 y=1 x=2 w=1", "y=away", read_in_west=["billing"])
        with pytest.MonkeyPatch.context() as patches, contextlib.suppress(NodeError):
            patches.setattr("streams.mirror.inspection.inspector.PAGE_BYTES", 1)
            patches.setattr("streams.mirror.stranded.reconciler.REQUEST_S", 0)
            around_appends(patches, after=lose_answer)
            await loss.come_back(stranded="replay")
        for name, cluster in regions.kafka.items():
            await _save(cluster, folder / f"{name}.jsonl")


async def record_table(folder):
    """Each region keeps its registry's schemas in a file of its own."""
    async with tables.sites("east", "west") as (east, west):
        await east.region.world.start()
        for site in (east, west):
            site.create()
            await site.add()
        east.produce("old", {"n": 1}, age_ms=30 * tables.DAY_MS, schema=TABLE_SCHEMA)
        east.produce("deleted", {"n": 2}, age_ms=tables.HOUR_MS, schema=TABLE_SCHEMA)
        west.produce("deleted", None)
        west.produce("recent", {"n": 3}, partition=1, schema=TABLE_SCHEMA)
        east.produce("erased", {"n": 4}, schema=TABLE_SCHEMA)
        await pause_s(10)
        await request_erasure(east.region.node, f"{tables.TOPIC}/erased")
        await finished([east.region, west.region])
        for site in (east, west):
            await site.shows({"old": {"n": 1}, "recent": {"n": 3}})
            name = f"table-{site.region.name}"
            await _save(site.cluster, folder / f"{name}.jsonl")
            stored = {"schemas": site.registry.schemas, "subjects": site.registry.subjects}
            (folder / f"{name}-registry.json").write_text(json.dumps(stored))


async def record_erasure(folder):
    async with web_world(["eu", "us"], Timers.BESIDE_STATE) as world:
        configure_federation(world)
        await world.start()
        eu, us = world
        for entity in ("secrets/ann", "secrets/bob"):
            await eu.node.write({"entity": entity, "document": {"pin": 1}})
        await us.elected()
        await _post(us, "/kv/secrets/ann", {"value": 1})
        await pause_s(5)
        await us.stop()
        await carried_out(eu, await request_erasure(eu.node, "secrets/ann"))
        await eu.node.write({"entity": "secrets/ann/new", "document": {"pin": 2}})
        for region in world:
            await _save(region.cluster, folder / f"erasure-{region.name}.jsonl")


async def record_failover(folder):
    async with protected_regions() as loss:
        a, b = loss.a, loss.b
        await pause_s(5)
        await loss.lose()
        loss.produce(a, "orders", "stranded")
        await loss.write_keys(a, {"jobs/late": 1})
        await loss.kill()
        await loss.run(FAILOVER)
        loss.produce(b, "orders", "away")
        await loss.put(b, next=9, gone=None)
        await loss.append(b, b"away")
        for region in loss.world:
            await _save(region.cluster, folder / f"failover-{region.name}.jsonl")


async def record_misplaced(folder):
    async def misplace(amount):
        record = NewRecord(b"e", json.dumps({"entity": "e", "add": {"/n": amount}}).encode())
        for partition in (1 - partition_of("e", 2), 2):
            await region.open_log().append(topics.STATE, partition, [record])
        await pause_s(20)

    async with one_region(state=MISPLACED_STATE, rare=Timers.BESIDE_STATE) as region:
        await region.node.write({"entity": "timed", "document": {"n": 1}, "event_time": EVENT_TIME})
        region.cluster.grow(topics.STATE, 3)
        await misplace(1)
        for partition in region.node.manager.active.values():
            await partition.snapshot()
        await misplace(10)
        assert await region.document("e") == {"n": 22}
        region.kill()
        await misplace(100)
        await _save(region.cluster, folder / "misplaced.jsonl")


def record_answers(folder):
    """Ask the release its own examples. They are packed, because most equal the editable record."""
    with (
        tempfile.TemporaryDirectory() as temporary,
        patch.object(operations, "FOLDER", Path(temporary)),
    ):
        for name in operations.NAMES:
            operations._extend(name)
        texts = {name: (operations.FOLDER / f"{name}.txt").read_text() for name in operations.NAMES}
    (folder / "answers.json.gz").write_bytes(gzip.compress(json.dumps(texts).encode(), mtime=0))


def single_formats(earlier):
    """Return samples of single messages and records; `earlier` has the previous release's."""
    capabilities = supported_capabilities()
    messages = sorted({*earlier["fingerprints"], "Nodes"})
    rules = [
        Rule("east", "orders", same_name=True, paused=True, promoted=True),
        Rule("east", "pay.*", regex=True, exclude_settings=("retention.ms",), transactions=False),
    ]
    settings = (setting for rule in rules for setting in stored_rule(rule.key, rule).items())
    late, seam = Problem("Any", "late"), Seam("mirrormaker", 2, 4)
    position = Position(7, "s", "t", 3, EpochOffset(9, 1), 11, (late,), seam, 12)
    stored = position_record("east", ("orders", 5), position)
    url = "http://127.0.0.1:6066"
    member = assignment.Member("west-1", url, frozenset({0}), assignment.CAPABILITIES)
    members = {"a": member, "b": member._replace(node="west-2", url="", holds=frozenset())}
    assigned = assignment.assign(members, 2)["b"]
    state = PartitionState(0, 1)
    state.cover(0, Coverage({"eu": 9}, {"patients": {"eu": 4}}))
    snapshot = {"bucket/0/0": encode_bucket(state, 0)[0], "manifest": encode_manifest({}, "us", 0)}
    wire_schema = partial(registry.wire_schema, capabilities=capabilities)
    return {
        "capabilities": sorted(capabilities),
        "fingerprints": {n: registry.fingerprint_of(wire_schema(n)).hex() for n in messages},
        "event_headers": {n: header_before_switch(n).hex() for n in earlier["event_headers"]},
        "rules": [[key, json.dumps(value)] for key, value in settings],
        "position": [_text(stored.key), _text(stored.value), _headers(stored)],
        "kept_ids": kept_ids_warning("east", "orders", "west", [7, 12], is_misread=True)[:2],
        "member": member.encode().decode(),
        "owners": assignment.encode_owners(members, {"a": [0], "b": [1]}, assigned).decode(),
        "uneven_snapshot": {key: value.hex() for key, value in snapshot.items()},
    }


async def _post(region, path, body, headers=None):
    status, answer = await region.node.post(path, body, headers)
    assert status == 200, answer
    return answer


async def _count(region, key, amount):
    change = {"entity": "counter", "add": {"/n": amount}}
    await _post(region, "/state", change, {"Idempotency-Key": key})
    await pause_s(1)


async def _snapshot_and_delete_logs(regions):
    for region in regions:
        for number, partition in region.node.manager.active.items():
            await partition.snapshot()
            records = region.stored(topics.SNAPSHOTS, number)
            newest = next(record for record in reversed(records) if record.key == MANIFEST_KEY)
            _, manifest = registry.decode_event(newest.value)
            region.cluster.truncate(topics.STATE, number, manifest["state_offset"])
            region.cluster.truncate(topics.REPLICA, number, manifest["replica_offset"])


async def _save(cluster, path):
    lines = [["cluster", cluster.cluster_id, time.time()]]
    for topic, spec in cluster._specs.items():
        bounds = cluster.offsets(topic)
        lines.append(["topic", topic, [end for _, end in bounds], dict(spec.settings)])
        lines.append(["id", topic, cluster.topic_id(topic)])
        for number, (start, end) in enumerate(bounds):
            lines += [["start", topic, number, start]] if start else []
            for record in cluster.read(topic, number, start, end).records:
                content = [_text(record.key), _text(record.value), _headers(record)]
                lines.append(["record", topic, number, *record[:2], *content])
    if cluster.has_authorizer:
        lines += sorted(["acl", *acl] for acl in (await MemoryLog(cluster).authorizer()).acls)
    for group, offsets in cluster.group_offsets.items():
        for tp, offset in offsets.items():
            lines.append(
                ["offset", group, *tp, offset, cluster.group_metadata.get((group, tp), "")]
            )
    path.write_text("".join(json.dumps(line) + "\n" for line in lines))


def _text(data):
    return None if data is None else bytes(data).decode("latin-1")


def _headers(record):
    return [[name, _text(value)] for name, value in record.headers]


def record_here(folder):
    """Run the scenarios with the code that is imported."""
    folder.mkdir(exist_ok=True)
    scenarios = [
        *(record_federation, record_consensus, record_service_log, record_failback, record_moves),
        *(record_table, record_erasure, record_failover, record_misplaced),
        record_table_letter,
    ]
    if __version__ == "0.8.0":  # the last release that writes under merge rules 1
        scenarios += [partial(record_rules, switches=switches) for switches in (False, True)]
    for scenario in scenarios:
        with patch("socket.gethostname", return_value="a-host"):
            run(scenario(folder))
    formats = single_formats(json.loads((RECORDINGS / f"{RELEASES[-1]}.json").read_text()))
    folder.with_suffix(".json").write_text(json.dumps(formats, indent=2) + "\n")
    record_answers(folder)


def record_release(commit):
    with tempfile.TemporaryDirectory() as temporary:
        environment = unpack_release(commit, temporary).env | {"PYTHONHASHSEED": "0"}
        environment |= dict.fromkeys(("XDG_DATA_HOME", "XDG_CONFIG_HOME"), temporary)
        command = [sys.executable, __file__, commit, RECORDINGS / commit]
        subprocess.run(command, env=environment, cwd=temporary, check=True)


if __name__ == "__main__":
    match sys.argv[1:]:
        case [commit]:
            record_release(commit)
        case [_, folder]:
            record_here(Path(folder))
