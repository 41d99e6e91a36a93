"""Finds what requests have changed, in any region's Kafka or in what a node shows."""

from functools import lru_cache

from schemas.state_records import MARK
from streams import topics
from streams.consensus.group import entry_of
from tests.harness.operations.examples import Request
from tests.harness.waiting import pause_s

_SETTLE_S = 0.25
_IGNORED_TOPICS = (topics.AUDIT, topics.LINKS, topics.FORECASTS)  # the last two are measurements
_entry_of = lru_cache(4_096)(entry_of)


async def snapshot(stage, *, ignores_marks=False):
    """Return all that a request might change, by name, once background work has had its turn."""
    await pause_s(_SETTLE_S)
    state = {
        "cuts of the demo": stage.demo_link.cut.call_count,
        "kills of the demo": stage.demo_region.kill.call_count,
        "comparisons with peers": stage.verify_state.call_count,
        "forced probes": _forced_probe_count(stage),
    }
    for region in stage.world:
        cluster = region.cluster
        for topic in {*cluster.topics()}.difference(_IGNORED_TOPICS):
            settings = dict(cluster.describe(topic).settings)
            state[f"{topic} in {region}"] = cluster.offsets(topic), settings
        if ignores_marks:
            del state[f"{topics.SNAPSHOTS} in {region}"]
            for topic in topics.APPLIED:
                changes = [record for record in region.stored(topic) if record.value != MARK]
                state[f"{topic} in {region}"] = len(changes)
        if topics.LOG in cluster.topics():
            state[f"{topics.LOG} in {region}"] = _command_count(region)
        for group, offsets in cluster.group_offsets.items():
            state[f"group {group} in {region}"] = dict(offsets)
        state[f"ACLs in {region}"] = cluster.acls | cluster.other_acls
    for node in stage.world["east"].nodes:  # all else that a node shows comes from Kafka
        shapes = await stage.send(Request.parse(f"{node} GET /links/shape"))
        moves = await stage.send(Request.parse(f"{node} GET /moves"))
        state[f"shapes at {node}"] = shapes.json
        state[f"moves at {node}"] = [
            (move["id"], move["state"]) for move in moves.json["moves"] if not move["dry_run"]
        ]
    return state


async def effects_of(stage, example, requests):
    """Send requests where their example would work; return the answers, and what has changed."""
    await stage.prepare(example)
    before = await snapshot(stage, ignores_marks=example.waits_for_marks)
    answers = [await stage.send(request, example.read_s) for request in requests]
    after = await snapshot(stage, ignores_marks=example.waits_for_marks)
    changed = (name for name in before | after if before.get(name) != after.get(name))
    return answers, {*map(stage.generalized, changed)}


def _forced_probe_count(stage):
    """The dry run of a move may probe too, but it accepts a recent measurement."""
    return sum(call.args[-1].max_age_s == 0 for call in stage.ask_capacity.call_args_list)


def _command_count(region):
    """An idle leader also appends entries, but without commands."""
    return sum(len(_entry_of(record.value).commands) for record in region.stored(topics.LOG))
