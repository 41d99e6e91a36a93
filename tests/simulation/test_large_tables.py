"""A failback compares tables that take longer than a request, without holding up the promotion."""

import asyncio
import contextlib
import sys

import pytest

from connectors.timing import now_s, wall_ms
from schemas.errors import LogUnavailableError
from streams.mirror.inspection import table_scans
from streams.mirror.inspection.inspector import Inspector
from streams.mirror.inspection.tables import TablePair
from tests.harness.simulated.lost_region import Loss
from tests.harness.simulated.mirror_commands import verify
from tests.harness.simulated.planned_move import cut_over
from tests.harness.waiting import pause_s

KEYS = 40


@pytest.fixture
async def loss(mirrors, request, monkeypatch):
    """East is back, and reading a table takes a second for each of its keys."""

    async def slow_batches(inspector, range_, is_table):
        async with contextlib.aclosing(batches(inspector, range_)) as reading:
            async for batch in reading:
                if is_table:
                    await pause_s(1)
                    if loss.is_failing:
                        raise LogUnavailableError("no leader")
                yield batch

    def by_caller(inspector, range_):
        return slow_batches(inspector, range_, "table" in sys._getframe(1).f_globals["__name__"])

    batches = Inspector.batches
    monkeypatch.setattr(Inspector, "batches", by_caller)
    loss = Loss(mirrors, is_direct=getattr(request, "param", "") == "direct")
    loss.is_failing = False
    loss.kafka["east"].create("plain", 1, {})
    await loss.begin("", {"cleanup.policy": "compact"})
    for number in range(KEYS):  # the commit markers keep the batches apart
        with loss.kafka["east"].transaction("t", [(b"%d" % number, b"old")]):
            await pause_s(0.3)
    await pause_s(5)
    await loss.lose("x=lost", "y=away")
    return loss


async def until_promoted(loss):
    """Return a running command's report, and its task."""
    command = await loss.planned(stranded="replay")
    running = loss.regions.run(command.run(30))
    while not (command.report.promoted or running.done()):
        await pause_s(0.1)
    return command.report, running


@pytest.mark.long
@pytest.mark.parametrize("loss", ["linked", "direct"], indirect=True)
async def test_a_right_failback_ends_ready(loss):
    report = await loss.come_back(30, stranded="replay")

    assert report.ok
    assert await loss.verdict() == "ready"
    assert (await cut_over(loss.regions))["ok"]


@pytest.mark.long
async def test_applications_and_other_standbys_do_not_wait(loss):
    began_s = now_s()
    report, running = await until_promoted(loss)
    assert now_s() - began_s < KEYS
    loss.regions.east.write("plain", "new")
    await pause_s(10)
    assert (loss.regions.west.values("plain"), running.done()) == ("new", False)

    await running

    assert (report.proof.tables.equal, report.proof.tables.unknown) == (["t/0"], {})
    assert report.warnings == []
    await pause_s(15)
    assert (await verify(loss.regions))["table_keys"] == KEYS + 2


@pytest.mark.long
@pytest.mark.parametrize("is_damaged", [False, True])
async def test_compaction_after_the_promotion_neither_makes_nor_hides_a_difference(
    loss, is_damaged
):
    if is_damaged:
        del loss.regions.west._partition("t", 0).records[30]
    report, running = await until_promoted(loss)
    loss.write("east", "38=new 39= z=new")
    loss.compact("east", "t", 0)

    await running

    assert report.proof.tables.different == ["t/0"] * is_damaged
    assert await loss.verdict() == ("at risk" if is_damaged else "ready")


@pytest.mark.long
async def test_a_repeated_command_compares_after_a_restart(loss):
    _, running = await until_promoted(loss)
    await pause_s(5)
    running.cancel()
    await loss.restart()

    assert (await loss.come_back()).proof.tables.equal == ["t/0"]
    assert await loss.verdict() == "ready"


@pytest.mark.long
async def test_an_error_that_passes_is_waited_out(loss):
    _, running = await until_promoted(loss)
    loss.is_failing = True
    await pause_s(20)
    loss.is_failing = False

    await running

    assert await loss.verdict() == "ready"


async def test_tables_that_cannot_be_read_are_not_ready_until_that_is_accepted(loss):
    loss.is_failing = True

    report = await loss.come_back(stranded="replay")

    assert "were not compared" in report.warnings[0]
    assert await loss.verdict() == "at risk"
    loss.is_failing = False
    (warning,) = (await verify(loss.regions))["known_differences"]
    assert warning.startswith("t/0: the two tables are equal")
    await loss.post("west", "/mirror/resume", {"from": "east", "topic": "t"})
    assert await loss.verdict() == "ready"


@pytest.mark.long
async def test_verify_fails_if_a_table_cannot_be_read(loss):
    await loss.come_back(30, stranded="replay")
    loss.write("east", "z=new")
    await pause_s(30)
    loss.is_failing = True

    result = await verify(loss.regions)

    assert not result["ok"]
    assert "were not compared" in result["known_differences"][0]


@pytest.mark.long
async def test_a_table_that_always_fails_late_is_given_up(loss, monkeypatch):
    monkeypatch.setattr(table_scans, "REWRITTEN_MAX", 1)
    del loss.regions.west._partition("t", 0).records[30]
    report, running = await until_promoted(loss)
    loss.write("east", "38=new 39=new")

    await asyncio.wait_for(running, 20 * KEYS)

    assert "were not compared" in report.warnings[0]
    assert await loss.verdict() == "at risk"


@pytest.mark.long
@pytest.mark.parametrize(
    ("retention_s", "age_s", "result"),
    [(3_600, 3_570, "equal"), (3_600, 0, "different"), (60, 30, "faster than they are read")],
)
async def test_only_an_expiring_key_may_vanish_during_a_comparison(
    loss, retention_s, age_s, result
):
    settings = {"cleanup.policy": "compact,delete", "retention.ms": f"{retention_s}000"}
    ends = {}
    for region, kafka in loss.regions.kafka.items():
        loss.set_settings(region, "t", settings)
        records = kafka._partition("t", 0).records
        records[:] = [record._replace(record_time_ms=wall_ms()) for record in records]
        records[0] = records[0]._replace(record_time_ms=wall_ms() - 1_000 * age_s)
        ends[region] = records.pop().offset
    del loss.regions.west._partition("t", 0).records[0]
    pair = TablePair("west", ("t", 0), ends["west"], ends["east"])

    try:
        sums = await loss.regions.source.tables.compare(pair, now_s() + 10 * KEYS)
        outcome = "equal" if sums.are_equal else "different"
    except LogUnavailableError as error:
        outcome = str(error)

    assert outcome.endswith(result)
