"""What `verify`, `translate`, `failover` and `reverse` make of an overrun. In virtual time."""

from unittest.mock import patch

import pytest

from dwcp.cli import mirror_verify
from dwcp.client.http import NodeAccess
from streams.mirror.groups import Home
from tests.harness.simulated.mirror_pair import SOURCE
from tests.harness.simulated.mirror_regions import with_regions
from tests.harness.waiting import pause_s
from tests.simulation.test_mirror_cutover import promote, reverse
from tests.simulation.test_mirror_overrun import PURGED, lost, mirrored, overrun
from tests.simulation.test_mirror_translate import translated

WARNING = lost("2 offsets in 1 overrun", "1 to 2")


async def verified(regions, topic):
    with patch.object(mirror_verify, "get_json", lambda at, path, _: regions.ask(at, path)):
        return await mirror_verify._verify(topic, "east", (None, regions.target), NodeAccess())


@with_regions
async def test_verify_fails_until_the_loss_is_accepted(regions):
    await mirrored(regions, on_overrun="continue")
    await overrun(regions, "b c d", 3)
    result = await verified(regions, "t")
    assert (result["ok"], result["known_differences"]) == (False, [WARNING])
    await regions.ask(regions.target, "/mirror/resume", {"from": "east", "topic": "t"})
    await pause_s(5)
    assert (await verified(regions, "t"))["ok"]


@pytest.mark.parametrize("words", ["b c", "b c d"])
@with_regions
async def test_verify_accepts_a_purge_by_streams(regions, words):
    await mirrored(regions, PURGED)
    regions.east.group_offsets["my-app"] = {PURGED: 3}
    await overrun(regions, words, 3, PURGED)
    assert (await verified(regions, PURGED[0]))["ok"]


@pytest.mark.parametrize("is_linked", [True, False])
@with_regions
async def test_only_an_offset_past_the_gap_translates_exactly(regions, is_linked):
    await mirrored(regions, on_overrun="continue")
    await overrun(regions, "b c d", 3)
    regions.produce(regions.east, "- e")
    await pause_s(5)
    if not is_linked:
        await regions.stop(regions.source)
        await pause_s(15)
    reasons = [(await translated(regions, offset))["reason"] for offset in range(4)]
    assert reasons == [WARNING, WARNING, WARNING, ""]


@pytest.mark.parametrize(("offset", "is_exact"), [(1, False), (2, False), (3, True)])
@with_regions
async def test_only_a_group_past_the_gap_moves_exactly(regions, offset, is_exact):
    await regions.source.move(Home("g", "east", 1))
    await mirrored(regions, on_overrun="continue")
    regions.east.group_offsets["g"] = {SOURCE: offset}
    await overrun(regions, "b c d", 3)
    report = await regions.ask(regions.target, "/mirror/failover", {"group": "g"})
    assert (report["moved"], report["exact"]) == (True, is_exact)
    assert regions.read(regions.west, SOURCE, regions.west.group_offsets["g"][SOURCE]) == "d"


@with_regions
async def test_a_reversed_rule_keeps_the_option(regions):
    await mirrored(regions, on_overrun="continue")
    await promote(regions)
    regions.produce(regions.west, "x y")
    regions.west.truncate(*SOURCE, regions.west.bounds(SOURCE).high_watermark - 1)
    await reverse(regions)
    assert regions.read(regions.east) == "a y"
    (row,) = (row for row in regions.source.to_json() if row["side"] == "target")
    assert row["warnings"] == [WARNING]  # x, and the last commit marker of the mirror
