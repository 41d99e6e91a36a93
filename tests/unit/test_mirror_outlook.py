"""The time to catch up and the retention forecast of a mirror topic, in virtual time."""

import pytest

from connectors.log import NewRecord, TopicSpec
from connectors.memory import MemoryCluster, MemoryLog
from streams.forecast.catch_up import CatchUp, Trend
from streams.mirror.model.copy_status import (
    CATCHING_UP,
    DOWN,
    UP,
    CopyStatus,
    joined_rows,
    topic_row,
)
from streams.mirror.status.outlook import MirrorOutlook

START_S = 1_790_000_000


def outlook_after(seconds, copied_per_s, produced_per_s, step_s=1):
    catch_up = CatchUp(0, 0)
    for second in range(1, seconds + 1):
        done = second // step_s * step_s * copied_per_s
        outlook = catch_up.observe(second, done, 100_000 + produced_per_s * second - done)
    return outlook


@pytest.mark.parametrize("step_s", [1, 7, 20])
@pytest.mark.parametrize("produced_per_s", [0, 300])
def test_time_to_catch_up_counts_producers_and_copes_with_large_units(produced_per_s, step_s):
    outlook = outlook_after(60, 500, produced_per_s, step_s)

    assert outlook.seconds == pytest.approx(100_000 / (500 - produced_per_s) - 60, rel=0.05)


@pytest.mark.parametrize(
    ("seconds", "copied_per_s", "trend"),
    [(2, 500, Trend.UNKNOWN), (60, 100, Trend.FALLING_BEHIND), (60, 0, Trend.STALLED)],
)
def test_no_time_is_promised_without_a_shrinking_backlog(seconds, copied_per_s, trend):
    assert outlook_after(seconds, copied_per_s, 300) == (trend, None)


async def watched(settings, copied_per_s, topic="orders", partition=0):
    """Watch for 20 s a backlog of 100 records; producers add one of 1 kB each second."""
    log, rows = MemoryLog(MemoryCluster(lambda: 0)), []
    await log.create_topics([TopicSpec("orders", 2, settings=settings)])
    outlook = MirrorOutlook("ams", log, lambda: rows)
    for second in range(121):
        await log.append(
            "orders", partition, [NewRecord(b"k", bytes(1_000), (), 1_000 * (START_S + second))]
        )
        if second < 100:
            continue
        offset = int(copied_per_s * (second - 100))
        state, lag = CATCHING_UP if copied_per_s else DOWN, second - offset
        copy = CopyStatus("ams.orders", state, lag_records=lag, offset=offset, lag_s=lag)
        rows[:] = [topic_row("ams", "iad", topic, {partition: copy})]
        outlook.observe(second)
        if second % 10 == 0:
            await outlook.check_retention(lambda at_s=START_S + second: at_s)
    return outlook.annotated(rows[0])


@pytest.mark.parametrize(
    ("settings", "copied_per_s", "loss_s"),
    [
        ({"retention.ms": "600000"}, 0, 480),
        ({"retention.ms": "600000"}, 0.5, 980),
        ({"retention.ms": "600000"}, 2, None),
        ({"retention.ms": "60000"}, 2, 0),
        ({"retention.ms": "-1", "retention.bytes": "320000"}, 0, 190),
        ({"retention.ms": "-1"}, 0, None),
        ({"retention.ms": "60000", "cleanup.policy": "compact"}, 0, None),
        ({"retention.ms": "60000", "cleanup.policy": "compact,delete"}, 0, 0),
    ],
)
async def test_retention_loss_is_forecast_from_age_and_size(settings, copied_per_s, loss_s):
    row = await watched(settings, copied_per_s)

    assert row["retention_checked"]
    assert row["retention_loss_s"] == (loss_s and pytest.approx(loss_s, rel=0.1))


async def test_topic_that_cannot_be_inspected_is_not_reported_as_safe():
    assert not (await watched({}, 0, topic="gone"))["retention_checked"]


async def test_worst_node_decides_for_the_region():
    settings = {"retention.ms": "600000"}
    fast = await watched(settings, 3)
    slow, stalled = [await watched(settings, rate, partition=1) for rate in (2, 0)]
    earlier_release = topic_row("ams", "iad", "orders", {1: CopyStatus("ams.orders", UP)})

    def joined(other):
        (row,) = joined_rows([[fast], [other]])
        return row["catch_up"], row["catch_up_s"], row["retention_loss_s"]

    assert joined(slow) == ("catching up", 80, None)
    assert joined(stalled) == ("stalled", None, 480)
    assert joined(earlier_release) == ("unknown", None, None)
