"""What must not leave a region does not, whoever asks and however it was written."""

import asyncio
import json
import time
from typing import Any

from connectors.log import LogRecord, RecordRange, TopicSpec
from connectors.memory import MemoryCluster, MemoryLog
from streams.mirror.rules.rules import Rules
from streams.mirror.rules.topic_gate import TopicGate
from streams.mirror.source.session import MirrorSource, SourceSettings
from streams.mirror.topics.mark_store import MarkStore
from streams.security.io.lease import nothing_to_confirm
from streams.security.residency import Residency
from streams.settings_topic import SettingsView
from streams.state.crdt.outcomes import Position
from streams.state.crdt.partition import PartitionState
from tests.harness.events import APPENDED_MS, batch, event, put
from tests.harness.waiting import until

RULES = Residency({"payments*": [], "orders": ["north"]}, {"patients": ["north"]})


def test_a_peer_gets_a_record_without_what_it_must_not_have_and_all_else_in_its_place() -> None:
    values = [
        batch(put("vm/1", '{"a":1}'), put("patients/1", '{"name":"Ann"}'), put("vm/2", '{"a":2}')),
        event(put("patients/2", '{"name":"Bob"}')),
        json.dumps({"entity": "patients/3", "document": {"name": "Eve"}})
        .replace("p", "\\u0070")
        .encode(),
        event(put("vm/3", '{"patients":3}')),
        b"patients/4 in no event",
    ]
    records = [LogRecord(n, APPENDED_MS, b"key", value, ()) for n, value in enumerate(values)]
    ranges = [RecordRange(0, 0, len(records), records)]

    assert RULES.withhold(ranges, "north") == (ranges, 0)
    ((part,), count) = RULES.withhold(ranges, "west")

    assert count == 4
    assert part.records[3] is records[3]
    sent = b"".join(record.value or b"" for record in part.records)
    assert not any(secret in sent for secret in (b"Ann", b"Bob", b"Eve", b"patients/"))
    home, west = PartitionState(0, 1, {"patients"}), PartitionState(0, 1, {"patients"})
    for state, found in ((home, records[:4]), (west, part.records[:4])):
        for record in found:
            outcome = state.apply(record.value, Position("ams", record.offset, APPENDED_MS))
            assert not outcome.rejected
    assert sorted(west.entities) == ["vm/1", "vm/2", "vm/3"]
    assert len(home.entities) == 6
    assert (home.vector, home.fingerprint) == (west.vector, west.fingerprint)


async def test_a_source_refuses_a_topic_also_to_a_target_that_never_asked_whether_it_may() -> None:
    log = MemoryLog(MemoryCluster(lambda: time.time_ns() // 1_000_000))
    await log.create_topics([TopicSpec(name, 1) for name in ("payments", "orders", "dwcp.state")])
    answers: list[Any] = []
    marks = MarkStore(SettingsView(log), Rules(), dict)
    settings = SourceSettings(
        has_window=False,
        window_bytes=1 << 20,
        flush_s=0.0,
        marks=marks,
        gate=TopicGate("east", RULES, marks.rules, marks.origins.rules, ("west",), dict),
        confirm=nothing_to_confirm,
    )
    link = (answers.append, lambda _traffic, _unit: None)
    source = MirrorSource(settings, log, "west", {}, link)
    running = asyncio.ensure_future(source.run())
    wanted = {"partition": 0, "topic_id": "", "offset": 0, "generation": 1}
    for topic in ("payments", "orders", "dwcp.state"):
        position = wanted | {"topic": topic, "priority": "bulk", "bytes_per_s": 0, "target": ""}
        source.on_request({"topics": None, "positions": [position], "durable": []})

    await until(lambda: len(answers) == 3, 5, "three refusals")
    assert {one["errors"][0]["reason"] for one in answers} == {"Residency"}
    running.cancel()
    await asyncio.gather(running, return_exceptions=True)
