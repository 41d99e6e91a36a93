"""An empty snapshot may be a slip, so it deletes nothing unless its sender vouches for it."""

import asyncio
import hashlib
import io
import json

import pytest
from dwcp_client import Client

from streams.service_logs.reader import LogReader, chunk_of
from tests.harness.simulated.service_logs.calls import LOG, Answer, entries

EMPTY_SHA256 = hashlib.sha256().hexdigest()


async def slip(region, index, term=1, **query):
    query = {"index": index, "term": term, "trim": "true", "wait": "all", **query}
    return await region.call("PUT", "/snapshot", b"", **query)


def consume(*topics):
    """Return the state of a consumer that reads these lists of values from Kafka."""
    reader = LogReader()
    state = []
    for number, values in enumerate(topics):
        for offset, value in enumerate(values):
            if accepted := reader.apply(value, offset, str(number)):
                if accepted.starts_over:
                    offsets = accepted.snapshot.offsets if accepted.snapshot else ()
                    data = b"".join(chunk_of(values[at]) for at in offsets)
                    state = Answer(200, json.loads(data)).entries if data else []
                state += accepted.entries
    return state


@pytest.mark.long
@pytest.mark.parametrize("index", [10, 20], ids=["at the end", "over a gap"])
async def test_what_it_covers_stays_until_it_is_replaced(opted_in, index):
    a, b, _ = opted_in
    (await a.store_snapshot(entries(1, 4), trim="true", wait="all")).ok()

    stored = (await slip(a, index)).ok()

    assert stored["snapshot"]["bytes"] == 0
    assert "sha256" in stored["trim_error"]
    (await a.append(entries(index + 1, index + 2))).ok()
    for origin in (a, b, a):
        (await origin.promote()).ok()
        (await origin.append(failover=True, wait="all")).ok()
        for region in opted_in:
            await region.restart()
            page = (await region.read(5)).ok()
            assert page.entries[:6] == entries(5, 10)
            earlier = page["covered"]["snapshot"]["index"]
            assert (await region.call("GET", "/snapshot", index=earlier)).entries == entries(1, 4)

    (await a.store_snapshot(entries(1, index), trim="true", wait="all")).ok()
    for region in opted_in:
        await region.comes_to_hold(entries(1, index + 2))
        gone = await region.read(5)
        assert (gone.reason, gone["covered"]) == ("EntriesGone", None)


async def test_a_takeover_keeps_what_several_slips_cover(opted_in):
    a, b, _ = opted_in
    (await slip(a, 3)).ok()
    (await slip(a, 8, term=2)).ok()
    (await a.append(entries(9, 12, term=3))).ok()
    (await slip(a, 20, term=3)).ok()
    (await a.append(entries(21, 22, term=4))).ok()
    before = (await slip(a, 21, term=4)).ok()
    a.lose_kafka()

    after = (await b.promote()).ok()

    assert (after["checksum"], after["leader_term"]) == (before["checksum"], 4)
    assert (await b.read(1)).entries == entries(1, 7)
    assert (await b.read(9)).entries == entries(9, 12, term=3)
    assert (await b.read(13)).reason == "EntriesGone"
    assert (await b.read(21)).entries == entries(21, 22, term=4)


@pytest.mark.long
async def test_a_takeover_prefers_the_copy_with_the_replacement(opted_in):
    a, _, c = opted_in
    (await slip(a, 20)).ok()
    await opted_in.separate(c)
    (await a.store_snapshot(entries(1, 20), wait="one")).ok()
    a.kill()
    opted_in.blocked.clear()
    await c.start()

    (await c.promote()).ok()

    await c.comes_to_hold(entries(1, 20))
    assert consume(c.records(a), c.records(c)) == entries(1, 20)


async def test_only_a_checksum_from_the_caller_lets_it_trim(opted_in):
    a, b, _ = opted_in
    options = {"index": 10, "term": 1, "trim": True, "wait": "all"}
    (await a.store_snapshot(entries(1, 4))).ok()
    async with Client(a.nodes[0].url) as client:
        for _ in range(2):
            await client.put_log_snapshot(LOG, b"", **options)
        assert (await b.read(1)).ok().entries == entries(1, 10)
        assert (await client.get_log_snapshot(LOG, io.BytesIO(), index=4)).index == 4

        await client.put_log_snapshot(LOG, b"", sha256=EMPTY_SHA256, **options)

    assert (await b.read(1)).reason == "EntriesGone"
    (await a.store_snapshot(entries(1, 10), trim="true", wait="all")).ok()
    assert (await slip(a, 10)).reason == "EntryMismatch"
    await b.restart()
    await b.comes_to_hold(entries(1, 10))


@pytest.mark.long_except("0000000000000000000000000000000000000000000000000000000000000000")
@pytest.mark.parametrize("sha256", ["", "abc", "0" * 64])
async def test_a_wrong_checksum_stores_no_snapshot(opted_in, sha256):
    a, *_ = opted_in
    assert (await slip(a, 10, sha256=sha256)).status == 400
    assert (await a.read())["snapshot"] is None


@pytest.mark.long
async def test_another_uploads_trim_does_not_apply_to_a_slip(opted_in):
    a, *_ = opted_in
    await asyncio.gather(a.store_snapshot(entries(1, 4), trim="true"), slip(a, 10))
    assert (await a.read(5)).ok().entries == entries(5, 10)


@pytest.mark.long_except("21")
@pytest.mark.parametrize("index", [20, 21])
async def test_a_consumer_that_loaded_it_gets_the_next_snapshot(opted_in, index):
    a, *_ = opted_in
    (await slip(a, 20)).ok()
    (await a.append(entries(21, 23))).ok()

    (await a.store_snapshot(entries(1, index))).ok()

    assert consume(a.records(a)) == entries(1, 23)


@pytest.mark.long
async def test_a_new_consumer_starts_from_what_it_covers(opted_in):
    a, b, _ = opted_in
    (await a.store_snapshot(entries(1, 4), trim="true")).ok()
    (await slip(a, 8)).ok()

    (await b.promote()).ok()

    assert consume(b.records(b)) == entries(1, 10)


async def test_entries_that_it_includes_can_be_repeated(opted_in):
    """Passes on 0.5.0 too, whose programs give no checksum for a state that is empty."""
    a, b, _ = opted_in
    (await slip(a, 100)).ok()

    assert (await a.append(entries(9, 12), wait="all")).ok()["appended"] == 0
    assert (await a.append(entries(99, 101), wait="all")).ok()["appended"] == 1

    assert (await b.read(101)).entries == entries(101, 101)


@pytest.mark.long_except("8-2")
@pytest.mark.parametrize(("index", "term"), [(100, 1), (8, 2), (10, 2)])
async def test_one_with_a_wrong_index_or_term_can_be_discarded(opted_in, index, term):
    a, b, c = opted_in
    (await a.store_snapshot(entries(1, 4), trim="true")).ok()
    (await slip(a, index, term)).ok()
    (await b.promote()).ok()
    refused = await b.store_snapshot(entries(1, 10))
    assert "discard_empty_snapshot" in str(refused.get("error"))
    assert (await b.read(5, covered="true")).ok().entries == entries(5, 10)

    async with Client(b.nodes[0].url) as client:
        for dry_run in (True, False, False):
            answer = await client.promote_log(LOG, discard_empty_snapshot=True, dry_run=dry_run)
            assert (answer["epoch"], answer["last_index"]) == (3, 10)

    (await b.append(entries(11, 11), wait="all")).ok()
    assert consume(c.records(a), c.records(b)) == entries(1, 11)
    await c.restart()
    await c.comes_to_hold(entries(1, 11))
    assert not (await b.store_snapshot(entries(1, 10), trim="true", wait="all")).ok()["trim_error"]


async def test_discarding_it_strands_later_entries_only_with_force(opted_in):
    a, *_ = opted_in
    (await slip(a, 20)).ok()
    (await a.append(entries(21, 21))).ok()
    assert (await a.promote(discard_empty_snapshot=True)).reason == "ForceNeeded"
    (await a.append(entries(22, 22), epoch=1)).ok()

    promoted = (await a.promote(discard_empty_snapshot=True, force=True)).ok()

    assert (promoted["last_index"], promoted["stranded"]["last_index"]) == (10, 22)
    assert (await a.read(21, epoch=1)).entries == entries(21, 22)
