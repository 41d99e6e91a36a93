"""Records that DWCP has not copied keep their retention, however their topic was handed over."""

import re
import shlex
from unittest.mock import AsyncMock

import pytest

from connectors.log import TopicSpec
from schemas.errors import LogUnavailableError
from streams.mirror.topics import uncopied
from tests.harness.simulated.lost_region import Loss
from tests.harness.simulated.mirror_clusters import SOURCE, Cluster
from tests.harness.simulated.mirror_commands import OUTWARD, mirrored, promote, row_in
from tests.harness.simulated.mirror_files import IDENTITY
from tests.harness.simulated.mirrormaker import left_by_mirrormaker
from tests.harness.waiting import pause_s

ONE_DAY = {"retention.ms": "86400000"}
FOR_EVER = {"retention.ms": "-1"}
COMPACT = {"cleanup.policy": "compact"}
FOLLOWING = OUTWARD | {"same_name": True, "follow_settings": True}


def own(cluster, topic="t"):
    return cluster.inspect(topic).own_settings


def alter(cluster, settings):
    cluster.set_settings("t", own(cluster) | settings)


def has(cluster, settings):
    return settings.items() <= cluster.inspect("t").effective_settings.items()


def held_back(row):
    return [text for text in row["warnings"] if "kafka-configs.sh" in text]


def consent(cluster, warning):
    """Do what the warning's command does."""
    words = shlex.split(re.search("`(kafka-configs.sh .*)`", warning)[1])
    options = dict(zip(words, words[1:], strict=False))  # noqa: RUF007
    added = re.findall(r"([\w.]+)=(?:\[(.*?)\]|([^,]*))", options.get("--add-config", ""))
    settings = own(cluster, options["--entity-name"]) | {k: a or b for k, a, b in added}
    for name in options.get("--delete-config", "").split(","):
        settings.pop(name, None)
    cluster.set_settings(options["--entity-name"], settings)


async def follow(regions, **options):
    await regions.ask(regions.target, "/mirror", FOLLOWING | options)
    await pause_s(15)


async def remove_rule(regions):
    await regions.ask(regions.target, "/mirror/remove", OUTWARD)


async def resume(regions, at):
    await regions.ask(regions.target, "/mirror/resume", OUTWARD | {"at": at})
    await pause_s(15)


async def by_resuming(regions, settings=FOR_EVER, at="latest", partition=0):
    regions.west.create(TopicSpec("t", partition + 1, settings=settings))
    regions.produce(regions.west, "old older", ("t", partition))
    await follow(regions)
    await resume(regions, at)


async def by_resuming_at_earliest(regions):
    await by_resuming(regions, at="earliest")


async def with_an_empty_partition(regions):
    regions.east.grow("t", 2)
    await by_resuming(regions, partition=1)


async def with_a_surplus_partition(regions):
    await by_resuming(regions, partition=1)


async def from_mirrormaker(regions):
    left_by_mirrormaker(regions, "a b", "a b", 2, tp=SOURCE)
    alter(regions.west, FOR_EVER)
    await follow(regions)


async def after_a_promotion(regions):
    await mirrored(regions)
    await promote(regions, force=True)
    regions.produce(regions.west, "local")
    alter(regions.west, FOR_EVER)
    await remove_rule(regions)
    await follow(regions)


async def after_a_promotion_and_more_records(regions):
    await after_a_promotion(regions)
    regions.produce(regions.east, "d e")
    await pause_s(15)
    await resume(regions, None)  # accepts the local record, not its loss


async def beside_a_source_with_gaps(regions):
    await after_a_promotion(regions)
    regions.produce(regions.east, "- - - d e")
    await pause_s(15)
    await resume(regions, None)


async def with_an_open_transaction(regions):
    regions.west.create(TopicSpec("t", 1, settings=FOR_EVER))
    regions.produce(regions.west, "- old older")
    regions.west.open_transactions[SOURCE] = 0
    await follow(regions)
    await resume(regions, "latest")
    del regions.west.open_transactions[SOURCE]


async def by_a_rule_that_is_added_again(regions):
    await by_resuming(regions)
    await remove_rule(regions)
    await regions.restart()
    await follow(regions)


async def from_a_recreated_source(regions):
    await mirrored(regions, follow_settings=True)
    alter(regions.west, FOR_EVER)
    regions.east.recreate("t")
    regions.east.set_settings("t", ONE_DAY)
    await pause_s(15)
    await resume(regions, "earliest")


@pytest.mark.long_except("with_an_open_transaction")
@pytest.mark.parametrize(
    "hand_over",
    [
        by_resuming,
        by_resuming_at_earliest,
        with_an_empty_partition,
        with_a_surplus_partition,
        from_mirrormaker,
        after_a_promotion,
        after_a_promotion_and_more_records,
        beside_a_source_with_gaps,
        with_an_open_transaction,
        by_a_rule_that_is_added_again,
        from_a_recreated_source,
    ],
)
async def test_a_shorter_retention_waits_for_the_command_that_status_names(regions, hand_over):
    regions.east.set_settings("t", FOR_EVER if hand_over is from_a_recreated_source else ONE_DAY)
    await hand_over(regions)
    await regions.restart()
    regions.produce(regions.east, "new")
    await pause_s(30)

    assert has(regions.west, FOR_EVER)
    assert regions.read(regions.west).endswith("new")
    (warning,) = held_back(row_in(regions.target))
    assert "retention.ms=-1 instead of 86400000" in warning

    consent(regions.west, warning)
    await pause_s(15)
    assert has(regions.west, ONE_DAY)
    assert held_back(row_in(regions.target)) == []


@pytest.mark.long
@pytest.mark.parametrize(
    ("kept", "changed"),
    [
        (FOR_EVER, {"retention.bytes": "1000"}),
        (FOR_EVER, {"cleanup.policy": "compact,delete"}),
        (FOR_EVER, {"segment.ms": "5"}),
        (COMPACT, {"cleanup.policy": "compact,delete"}),
        (COMPACT, {"delete.retention.ms": "1"}),
        (COMPACT | {"min.compaction.lag.ms": "9000"}, {"min.compaction.lag.ms": "0"}),
        (COMPACT, {"max.compaction.lag.ms": "1", "min.cleanable.dirty.ratio": "0.01"}),
        (FOR_EVER | {"local.retention.ms": "-1"}, {"local.retention.ms": "1"}),
    ],
)
async def test_a_later_change_at_the_source_waits_too(regions, kept, changed):
    regions.east.set_settings("t", kept)
    await by_resuming(regions, kept)
    before = own(regions.west)

    alter(regions.east, changed | {"compression.type": "zstd"})
    await pause_s(15)

    assert own(regions.west) == before | {"compression.type": "zstd"}
    (warning,) = held_back(row_in(regions.target))
    consent(regions.west, warning)
    await pause_s(15)
    assert has(regions.west, changed)
    assert held_back(row_in(regions.target)) == []


async def test_it_loses_no_override_that_protects_records_but_follows_the_rest(regions):
    protective = FOR_EVER | {"max.compaction.lag.ms": "9000000", "segment.ms": "5"}
    regions.east.set_settings("t", {"segment.ms": "7"})

    await by_resuming(regions, protective | {"compression.type": "zstd"})

    assert has(regions.west, protective | {"segment.ms": "7"})
    assert "compression.type" not in own(regions.west)


@pytest.mark.long
async def test_it_follows_again_once_those_records_are_gone(regions):
    regions.east.set_settings("t", ONE_DAY)
    await by_resuming(regions)
    regions.produce(regions.east, "new")
    regions.west.truncate(*SOURCE, 1)
    await pause_s(15)
    assert has(regions.west, FOR_EVER)

    regions.west.truncate(*SOURCE, 2)
    await pause_s(15)

    assert has(regions.west, ONE_DAY)


async def test_a_promoted_topic_is_not_told_to_follow_its_old_source(regions):
    regions.east.set_settings("t", ONE_DAY)
    await by_resuming(regions)
    assert held_back(row_in(regions.target))

    await promote(regions, force=True)
    await pause_s(15)

    assert held_back(row_in(regions.target)) == []


async def test_mirrormakers_file_does_not_shorten_it_either(mirrors, processes):
    a, b = Cluster("t"), Cluster("t")
    a.set_settings("t", ONE_DAY)
    b.set_settings("t", FOR_EVER)
    b.write("t", "old")
    mirror = processes.start(a, b, IDENTITY)
    await processes.rows(mirror)
    await mirrors.ask(mirror, "/mirror/resume", {"from": "a", "topic": "t", "at": "latest"})

    row = (await processes.rows(mirror))["t"]

    assert (row["state"], len(held_back(row))) == ("up", 1)
    assert has(b, FOR_EVER)


@pytest.mark.long
async def test_round_trips_do_not_turn_it_into_a_plain_copy(mirrors):
    flows = Loss(mirrors, is_direct=False)
    flows.options |= {"follow_settings": True}
    flows.kafka["east"].create("t", 1, FOR_EVER)
    left_by_mirrormaker(mirrors, "a b", "a b", 2, tp=SOURCE)
    alter(mirrors.west, FOR_EVER)
    await flows.protect()
    await pause_s(15)
    for to in ("west", "east") * 2:
        assert (await flows.come_back(to=to)).ok
        await pause_s(15)

    alter(mirrors.east, ONE_DAY)

    assert await flows.verdict() == "ready"
    assert has(mirrors.west, FOR_EVER)
    assert held_back(row_in(mirrors.target))


@pytest.mark.long
@pytest.mark.parametrize("transactions", [True, False])
@pytest.mark.parametrize("is_prepared", [False, True])
async def test_a_plain_copy_follows_its_source(regions, transactions, is_prepared):
    regions.east.set_settings("t", FOR_EVER)
    regions.east.grow("t", 4)
    if is_prepared:
        regions.west.create(TopicSpec("t", 1, settings=FOR_EVER))
    await regions.add_node()
    await mirrored(regions, follow_settings=True, transactions=transactions)
    regions.produce(regions.west, "- -")  # as an aborted transaction of ours leaves them

    alter(regions.east, ONE_DAY)
    for _ in range(40):
        for partition in range(4):
            regions.produce(regions.east, "x - y", ("t", partition))
        await pause_s(0.25)

    assert has(regions.west, ONE_DAY)


async def test_nothing_is_shortened_while_it_is_unknown_whose_the_records_are(regions, monkeypatch):
    regions.east.set_settings("t", FOR_EVER)
    await mirrored(regions, follow_settings=True)
    with monkeypatch.context() as failing:
        unreadable = AsyncMock(side_effect=LogUnavailableError("no leader"))
        failing.setattr(uncopied.UncopiedRecords, "_contents", unreadable)
        alter(regions.east, ONE_DAY)
        await pause_s(15)
        assert has(regions.west, FOR_EVER)

    await pause_s(15)
    assert has(regions.west, ONE_DAY)
