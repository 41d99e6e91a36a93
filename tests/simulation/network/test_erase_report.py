"""What `dwcp erase` prints is true of the data, with and without `--dry-run`."""

import asyncio
import json
import shlex
import time

import pytest

from connectors.log import TopicDescription, TopicInfo
from dwcp.cli.erase_report import unbounded_keys
from streams import topics
from streams.cleanup_times import expiry
from streams.erasure.entries import Report
from tests.harness.erasures import erase, run_erase
from tests.harness.simulated.erasure_regions import ANN, OLD, isolate, regions, write
from tests.harness.web_node import ON, added_middleware, encrypted, one_region

DAY_S = 86_400
HOUR_MS = 3_600_000
MAX_LAG = "max.compaction.lag.ms"
LOCK = {"value": 1, "expected": 0, "ttl_ms": 999_000}


async def keep_for(region, retention_days, segment_days=1):
    days = {"retention.ms": retention_days, "segment.ms": segment_days}
    settings = {name: str(max(-1, count * DAY_S * 1_000)) for name, count in days.items()}
    for topic in (topics.STATE, topics.REPLICA, topics.DEADLETTER):
        await region.open_log().alter_topic_settings(topic, settings)


async def dry_run(region):
    code, printed = await run_erase(region.node, ANN, "--dry-run", "--json")
    return code, json.loads(printed.splitlines()[-1])


def days_left(row):
    return round((row["gone_by_s"] - time.time()) / DAY_S, 2)


def line_after(printed, start):
    lines = printed.splitlines()
    return next(lines[at + 1] for at, line in enumerate(lines) if line.startswith(start)).strip()


async def test_each_region_dates_its_records_by_its_own_topics():
    async with regions("ab") as (a, b):
        await keep_for(a, 3)
        await keep_for(b, 90, 2)
        await write(a, document=OLD)
        await asyncio.sleep(1)

        _, report = await erase(a.node, ANN, 30)
        _, printed = await run_erase(a.node, ANN, "--dry-run")

        rows = [row for row in report["readable"] if row["topic"] in topics.APPLIED]
        assert {row["region"]: days_left(row) for row in rows} == {"a": 4, "b": 92}
        assert days_left(report) == 92
        assert days_left((await a.node.post("/keys/destroy", {"subject": ANN}))[1]) == 4
        date = time.strftime("%Y-%m-%d", time.gmtime(time.time() + 92 * DAY_S))
        assert date in line_after(printed, f"still readable in b: {topics.REPLICA}")


@pytest.mark.parametrize(
    ("retention_days", "denied", "reason"),
    [(-1, [], "retention.ms is unlimited"), (1, [topics.STATE], "settings cannot be read")],
)
async def test_a_date_that_is_unknown_is_said_to_be(retention_days, denied, reason):
    async with one_region("a") as region:
        await keep_for(region, retention_days)
        await write(region, document=OLD)
        region.cluster.denied_topics.update(denied)

        code, printed = await run_erase(region.node, ANN)
        _, report = await erase(region.node, ANN)

        assert (code, report["gone_by_s"], region.shown(ANN)) == (1, None, None)
        assert reason in line_after(printed, f"still readable in a: {topics.STATE}")
        merged_line = line_after(printed, f"still readable in a: {topics.MERGED}")
        assert "UTC" not in printed.replace(merged_line, "")


async def test_a_dry_run_only_asks_for_the_search():
    requests = []

    async def note(request, handler):
        requests.append((request.method, request.path))
        return await handler(request)

    note.__middleware_version__ = 1
    with added_middleware(note):
        async with one_region("a") as region:
            assert (await dry_run(region))[0] == 0
            await write(region, document=OLD)
            requests.clear()

            code, report = await dry_run(region)

            assert requests == [("GET", "/keys/remains"), ("GET", "/state")]
            assert (code, [row["topic"] for row in report["readable"]]) == (
                1,
                [topics.STATE, topics.MERGED],
            )
            assert await region.document(ANN) == OLD
            assert (await run_erase(region.node, "no-subject", "--dry-run"))[0] == 3


async def test_an_encryption_key_is_reported_until_kafka_has_compacted_it(tmp_path):
    places = [("a", topics.KEYS), ("b", f"a.{topics.KEYS}")]
    async with regions("ab", **encrypted(tmp_path, "patients")) as world:
        a = world["a"]
        for entity in (ANN, f"{ANN}0"):
            await write(a, entity, document=OLD)
        await asyncio.sleep(10)
        code, report = await dry_run(a)
        assert (code, report["readable"]) == (1, [])
        rows = [(r["region"], r["topic"], r["records"]) for r in report["stored_keys"]]
        assert rows == [(*place, 1) for place in places]
        assert [row["gone_by_s"] for row in report["stored_keys"]] == [None, None]

        code, printed = await run_erase(a.node, ANN)
        assert (code, "cannot be read" in printed) == (0, False)
        assert "encryption keys still in a: dwcp.keys" in printed
        await a.restart()  # it no longer knows whose the key was
        await asyncio.sleep(10)
        code, report = await dry_run(a)
        assert (code, [days_left(row) for row in report["stored_keys"]]) == (1, [0.05, 0.05])

        for region, topic in places:
            world[region].cluster.compact((topic, 0))
        assert (await dry_run(a))[0] == 0


async def lag_problems(region):
    own_topics = region.node.module("own_topics")
    await own_topics._check()
    problems = (await region.node.read("/status"))["problems"]
    return {row["cause"].split()[0]: row["remedy"] for row in problems if MAX_LAG in row["cause"]}


@pytest.mark.parametrize(
    ("name", "topic", "lag_ms"),
    [("a", topics.KEYS, str((1 << 63) - 1)), ("b", f"a.{topics.KEYS}", None)],
)
async def test_a_topic_that_may_keep_a_destroyed_key_for_ever_fails_the_erasure(
    tmp_path, name, topic, lag_ms
):
    async with regions("ab", **encrypted(tmp_path, "patients")) as world:
        a, region = world["a"], world[name]
        await write(a, document=OLD)
        await asyncio.sleep(10)
        await region.open_log().alter_topic_settings(topic, {MAX_LAG: lag_ms})

        code, printed = await run_erase(a.node, ANN)

        assert (code, a.shown(ANN)) == (1, None)
        assert f"destroyed keys may stay for ever: {topic} in {name}\n" in printed
        for code, report in (await erase(a.node, ANN, 30), await dry_run(a)):
            unbounded = [row["topic"] for row in report["stored_keys"] if row["is_unbounded"]]
            assert (code, unbounded) == (1, [topic])
        ((named, remedy),) = (await lag_problems(region)).items()
        assert shlex.split(remedy)[-3:] == [named, "--add-config", f"{MAX_LAG}={HOUR_MS}"]
        assert named == topic

        await region.open_log().alter_topic_settings(topic, {MAX_LAG: str(24 * HOUR_MS)})
        code, report = await erase(a.node, ANN, 30)
        days = {row["topic"]: days_left(row) for row in report["stored_keys"]}
        assert (code, days[topic], await lag_problems(region)) == (0, 1.08, {})


async def test_a_copy_gets_the_limit_that_its_source_lacks_and_status_asks_for_the_rest(tmp_path):
    lacking = {topics.KEYS, topics.MERGED, topics.SNAPSHOTS, topics.SETTINGS}
    async with regions("ab", **encrypted(tmp_path, "patients")) as (a, b):
        await b.stop()
        b.cluster.delete(f"a.{topics.KEYS}")
        for topic in lacking:
            await a.open_log().alter_topic_settings(topic, {MAX_LAG: None})
        await a.restart()
        await b.start()
        await a.world.until(lambda: b.cluster.has(f"a.{topics.KEYS}", 0), 300, "the copy")

        assert b.cluster.inspect(f"a.{topics.KEYS}").own_settings[MAX_LAG] == str(HOUR_MS)
        assert (await lag_problems(a)).keys() == lacking


@pytest.mark.parametrize(
    ("no_date", "is_unbounded"),
    [(f"the topic's {MAX_LAG} is unlimited", True), ("keeps a record until it is replaced", False)],
)
def test_a_region_of_the_last_release_tells_in_words_that_it_has_no_limit(no_date, is_unbounded):
    report = {"stored_keys": [{"gone_by_s": None, "no_date": no_date}], "unsearched_keys": []}

    assert bool(unbounded_keys(report)) == is_unbounded


@pytest.mark.parametrize(
    ("topic", "hours", "gone_by_s"),
    [
        (topics.MERGED, {MAX_LAG: 6, "segment.ms": 4}, 6.5 * 3_600),
        (f"a.{topics.KEYS}", {MAX_LAG: 6, "segment.ms": 4}, 6.5 * 3_600),
        (f"a.{topics.MERGED}", {MAX_LAG: 6, "segment.ms": 1}, 6.5 * 3_600),
        (f"a.{topics.MERGED}", {MAX_LAG: 6, "segment.ms": 4}, None),
        (f"a.{topics.TABLES}users", {MAX_LAG: 6}, None),
        (topics.KEYS, {MAX_LAG: 1, "min.compaction.lag.ms": 12}, 13 * 3_600),
    ],
)
def test_a_date_follows_the_times_that_a_cluster_has_chosen(topic, hours, gone_by_s):
    settings = {name: str(count * HOUR_MS) for name, count in hours.items()}
    info = TopicInfo(topic, "id", 1, {})
    described = TopicDescription(info, {"cleanup.policy": "compact", **settings}, 1)

    assert expiry(topic, described, 0, is_replaced=True).gone_by_s == gone_by_s


async def test_keys_that_cannot_be_searched_are_said_to_be(tmp_path):
    async with regions("ab", **encrypted(tmp_path, "patients")) as world:
        a, b = world
        await write(b, document=OLD)
        await asyncio.sleep(10)
        isolate(world, "b")
        code, report = await dry_run(a)
        assert (code, [row["region"] for row in report["unsearched"]]) == (1, ["b"])
        assert ["needs b" in row["no_date"] for row in report["stored_keys"]] == [True]

        world.heal()
        await b.restart(encryption={"keys": None, "key_spaces": ()})
        await asyncio.sleep(10)
        code, report = await dry_run(b)
        assert (code, "master key" in report["unsearched_keys"][0]["reason"]) == (1, True)


async def test_the_consensus_keys_and_locks_of_each_region_are_counted():
    async with regions("ab", consensus=ON) as (a, b):
        keys = {f"{ANN}/{name}": {"value": 1} for name in "xy"} | {f"{ANN}0": {"value": 1}}
        for region, bodies in ((a, keys | {ANN: LOCK}), (b, {ANN: {"value": 1}})):
            await region.elected()
            for key, body in bodies.items():
                assert (await region.node.post(f"/kv/{key}", body))[0] == 200

        _, report = await erase(a.node, ANN, 30)

        counts = {row["region"]: (row["consensus_keys"], row["locks"]) for row in report["regions"]}
        assert counts == {"a": (2, 1), "b": (1, 0)}
        assert (report["consensus_keys"], report["locks"], report["keys"]) == (3, 1, None)

        await b.node.post(f"/kv/{ANN}", LOCK)
        _, printed = await run_erase(a.node, ANN)
        assert [line for line in printed.splitlines() if "locks deleted" in line] == [
            "0 consensus keys and 1 locks deleted in b"
        ]


def test_a_stored_report_without_a_groups_count_leaves_the_count_unknown():
    counted = Report(groups={"regional@1"}, deleted={"regional@1": (2, 1)})

    assert counted.join(Report(deleted={"regional@1": (1, 0)})).deleted_total() == (2, 1)
    assert counted.join(Report(groups={"local@1"})).deleted_total() is None
