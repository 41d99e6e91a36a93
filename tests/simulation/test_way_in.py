"""Nothing is lost on the way in: what writers learn, what waits, and what can be tried again."""

import pytest

from connectors.log import NewRecord
from connectors.producer import StateProducer
from connectors.regions import claim_region, region_of
from schemas import registry
from schemas.changes import AGE_MS_MAX
from schemas.errors import ConfigError, InvalidChangeError
from schemas.field_writes import add_to_field, write_concurrent
from schemas.partitioning import partition_of
from schemas.registry import encode_event
from streams import topics
from streams.state.admin.operators import skip_record
from tests.harness.dead_letters import dead_letters, replay_letter
from tests.harness.events import batch, event, patch, put
from tests.harness.memory_region import (
    MemoryRegion,
    new_cluster,
    wall_ms,
)
from tests.harness.partitions import DrivenManager
from tests.harness.web_node import one_region

PARTITION_COUNT = 8
UNKNOWN = b"\xc3\x01" + bytes(range(8)) + b"what comes later"


def append(site, value, *, entity="e"):
    partition = partition_of(entity, PARTITION_COUNT)
    return site.cluster.append(topics.STATE, partition, NewRecord(None, value))


@pytest.fixture
async def site():
    site = MemoryRegion("ams", new_cluster(PARTITION_COUNT, limits={topics.STATE: 16 << 20}))
    await claim_region(site.log, "ams")
    return await site.restart()


async def test_a_kafka_belongs_to_the_region_that_claimed_it_first(site: MemoryRegion) -> None:
    await claim_region(site.log, "ams")
    with pytest.raises(ConfigError, match="belongs to region ams"):
        await claim_region(site.log, "iad")

    assert await region_of(site.log) == "ams"


async def test_a_producer_learns_where_it_is_and_all_it_writes_is_accepted(
    site: MemoryRegion,
) -> None:
    async with StateProducer(site.log, name="p") as states:
        stored = [await states.put(f"vm-{n}", {"n": n}) for n in range(200)]
        dots = [await one for one in stored]
    await site.fold()

    assert {dot.region for dot in dots} == {"ams"}
    assert len({dot.partition for dot in dots}) == PARTITION_COUNT
    assert site.manager.letters.written == {}
    assert site.manager.view.store.digest().entity_count == 200


async def test_a_producer_of_another_region_is_refused(site: MemoryRegion) -> None:
    with pytest.raises(ConfigError, match="belongs to region ams"):
        async with StateProducer(site.log, name="p", region="iad"):
            pass


async def test_a_producer_does_not_guess_where_nobody_started_yet() -> None:
    with pytest.raises(ConfigError, match="start a node"):
        async with StateProducer(MemoryRegion("ams").log, name="p"):
            pass


async def test_a_dead_letter_holds_its_own_change(site: MemoryRegion) -> None:
    bad = [put("e", "[" + "0," * 2_000 + "0]") for _ in range(100)]
    append(site, batch(*bad))
    await site.fold()

    (_, end) = site.cluster.offsets(topics.DEADLETTER)[0]
    letters = site.cluster.read(topics.DEADLETTER, 0, 0, end).records
    assert len(letters) == 100
    assert sum(letter.size_bytes for letter in letters) < 2 * 100 * 4_100


async def test_no_record_can_block_its_partition(site: MemoryRegion) -> None:
    huge = b"k" * (2 << 20)
    partition = partition_of("e", PARTITION_COUNT)
    headers = tuple((f"h{n}", b"v" * 100_000) for n in range(20))
    site.cluster.append(topics.STATE, partition, NewRecord(huge, b"x", headers))
    append(site, event(put("e", "{}", origin_region="x" * 900_000)))
    append(site, event(put("e", '{"a":1}')))
    await site.fold()

    assert site.shown("e") == {"a": 1}
    assert site.manager.letters.written == {"MalformedEvent": 1, "WrongRegion": 1}


async def test_a_mended_change_is_replayed_at_its_own_time(site: MemoryRegion) -> None:
    append(site, batch(put("e", '{"a":1}', origin_region="iad"), put("f", origin_region="iad")))
    later = wall_ms() + 100 << 16
    append(site, event(put("e", '{"a":2}', hybrid_timestamp=later)))
    await site.fold()
    letters = await dead_letters(site.log)

    counts = [await replay_letter(site.log, name, letter) for name, letter in letters.items()]
    await site.fold()

    assert counts == [1, 1]
    assert site.shown("e") == {"a": 2}  # written later than what was replayed
    assert site.shown("f") == {}
    assert await dead_letters(site.log) == {}


async def test_a_replay_replaces_only_what_its_change_had_seen(site: MemoryRegion) -> None:
    append(site, event(patch("e", write_concurrent("/by", "ann"), origin_region="iad")))
    append(site, event(patch("e", write_concurrent("/by", "bob"))))
    await site.fold()
    ((name, letter),) = (await dead_letters(site.log)).items()
    await replay_letter(site.log, name, letter)
    await site.fold()

    assert site.shown("e") == {"by": ["ann", "bob"]}


async def test_a_change_that_is_too_old_by_now_keeps_its_letter(site: MemoryRegion) -> None:
    append(site, event(put("e", origin_region="iad")))
    await site.fold()
    ((name, letter),) = (await dead_letters(site.log)).items()
    letter["record_time_ms"] -= AGE_MS_MAX + 60_000

    with pytest.raises(InvalidChangeError, match="older than 7 days: produce it as a new change"):
        await replay_letter(site.log, name, letter)


async def test_what_is_no_change_cannot_be_replayed(site: MemoryRegion) -> None:
    append(
        site,
        encode_event(
            "DocumentWanted",
            dict.fromkeys(("producer", "entity_id", "entity_type"), "") | {"hybrid_timestamp": 0},
        ),
    )
    await site.fold()
    ((name, letter),) = (await dead_letters(site.log)).items()

    with pytest.raises(InvalidChangeError, match="not a state change"):
        await replay_letter(site.log, name, letter)
    assert name in await dead_letters(site.log)


async def test_a_newer_schema_pauses_its_partition_until_all_regions_skip_it(
    site: MemoryRegion,
) -> None:
    append(site, event(patch("e", add_to_field("/n", 1))))
    offset = append(site, UNKNOWN)
    append(site, event(patch("e", add_to_field("/n", 1))))
    append(site, event(put("vm-17")), entity="vm-17")
    await site.fold()
    partition = partition_of("e", PARTITION_COUNT)

    assert site.shown("e") == {"n": 1}
    assert site.shown("vm-17") == {}
    assert f"--offset {offset}" in str(site.manager.pauses[partition])
    assert site.manager.letters.written == {}

    await skip_record(site.log, partition, offset)
    await site.fold()
    assert site.shown("e") == {"n": 2}
    assert site.manager.pauses == {}
    assert site.manager.letters.written == {"UnknownSchema": 1}

    again = DrivenManager("ams", PARTITION_COUNT, site.log)
    await again.recover_all()
    assert again.view.store.digest() == site.manager.view.store.digest()


async def test_an_upgraded_node_loses_nothing_of_what_waited(
    site: MemoryRegion, monkeypatch: pytest.MonkeyPatch
) -> None:
    newer = event(patch("e", add_to_field("/n", 1)))
    header = newer[:10]
    known = dict(registry.written())
    monkeypatch.setattr(
        registry, "written", lambda: {h: v for h, v in known.items() if h != header}
    )
    monkeypatch.setattr(registry, "_unresolved_layouts", dict)
    append(site, newer)
    append(site, event(put("e", "{}")))
    await site.fold()
    await site.manager.snapshot_all()
    assert site.shown("e") is None

    monkeypatch.undo()
    upgraded = DrivenManager("ams", PARTITION_COUNT, site.log)
    await upgraded.recover_all()

    entity = upgraded.view.store.get("e")
    assert entity is not None
    assert entity.materialise() == {"n": 1}


async def test_only_what_cannot_be_read_is_skipped(site: MemoryRegion) -> None:
    offset = append(site, event(put("e")))
    partition = partition_of("e", PARTITION_COUNT)

    with pytest.raises(ConfigError, match="this version reads"):
        await skip_record(site.log, partition, offset)


@pytest.mark.long
async def test_nodes_behind_a_load_balancer_build_on_each_other_s_documents() -> None:
    text = "x" * 500
    shares = [range(number, PARTITION_COUNT, 5) for number in range(5)]
    async with one_region(shares=shares, state={"partition_count": PARTITION_COUNT}) as region:
        clients = [node.client for node in region.nodes]
        for number in range(30):
            body = {"entity": "e", "document": {"text": text, "n": number}}
            async with clients[number % 5].post("/state", json=body) as answer:
                assert answer.status == 200
        changes = [{"entity": f"vm-{n}", "document": {"n": n}} for n in range(20)]
        async with clients[0].post("/state", json={"changes": changes}) as answer:
            stored = (await answer.json())["stored"]

        assert await region.document("e") == {"text": text, "n": 29}
        assert region.count(topics.DEADLETTER) == 0
    assert [one["partition"] for one in stored] == [
        partition_of(f"vm-{n}", PARTITION_COUNT) for n in range(20)
    ]
