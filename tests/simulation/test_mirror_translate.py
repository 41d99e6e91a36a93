"""`dwcp mirror translate` never skips, and says when it is exact. In virtual time."""

import random

import pytest
from click.testing import CliRunner

from connectors.timing import wall_ms
from dwcp.cli.mirror import translate as mirror_translate
from schemas.errors import InvalidChangeError
from streams.mirror.positions import offset_map as offsets
from tests.harness.simulated.mirror_clusters import COPY, SOURCE
from tests.harness.simulated.mirror_commands import translated
from tests.harness.waiting import pause_s

ROUTE = "/mirror/translate?from=east&topic=t"


async def unread(regions, offset, *, back=False):
    """Return what a reader gets on the other side, and whether that is called exact."""
    row = await translated(regions, offset, back=back)
    assert row["exact"] != bool(row["reason"])
    cluster, tp = (regions.east, SOURCE) if back else (regions.west, COPY)
    return regions.read(cluster, tp, row["translated"]), row["exact"]


async def refusal(regions, offset, *, back=False):
    row = await translated(regions, offset, back=back)
    assert (row["translated"], row["exact"]) == (None, False)
    return row["reason"]


@pytest.mark.long
@pytest.mark.parametrize("is_linked", [True, False])
async def test_every_offset_both_ways_with_a_thinned_map(regions, is_linked, monkeypatch):
    monkeypatch.setattr(offsets, "SPANS_MAX", 6)
    dice = random.Random(1)
    await regions.mirror("")
    for step in range(12):
        words = (dice.choice(("-", f"r{step}.{n}", f"s{step}.{n}")) for n in range(3))
        regions.produce(regions.east, " ".join(words))
        await pause_s(1)
    await pause_s(15)
    if not is_linked:
        await regions.stop()
        regions.target = regions.start("west")
        await pause_s(15)
    exact = []
    for back, cluster, tp in ((False, regions.east, SOURCE), (True, regions.west, COPY)):
        for offset in range(cluster.offsets(tp[0])[0][1] + 1):
            records, is_exact = await unread(regions, offset, back=back)
            expected = regions.read(cluster, tp, offset)
            assert records == expected if is_exact else records.endswith(expected)
            exact.append(is_exact)
    assert sum(exact) > len(exact) * (0.9 if is_linked else 0.2)
    assert is_linked or not all(exact)


async def test_offsets_beyond_either_end(regions):
    await regions.mirror("a b")
    await regions.stop(regions.source, regions.target)
    regions.write("c d")
    await pause_s(15)
    assert await unread(regions, 3) == ("", False)
    assert "ends at offset 3" in await refusal(regions, 4, back=True)


async def test_records_of_other_producers_are_not_passed(regions):
    await regions.mirror("a")
    regions.produce(regions.west, "foreign", COPY)
    await regions.mirror("b c")
    assert await unread(regions, 2) == ("foreign b c", False)
    assert await unread(regions, 1, back=True) == ("b c", False)


async def test_records_that_either_side_has_deleted(regions):
    await regions.mirror("a b c d")
    regions.west.truncate(*COPY, 2)
    assert "deleted" in await refusal(regions, 1)
    assert await unread(regions, 2) == ("c d", True)
    regions.west.truncate(*COPY, 5)
    assert await unread(regions, 4) == ("", True)
    regions.east.truncate(*SOURCE, 3)
    assert "deleted" in await refusal(regions, 2, back=True)


async def test_records_before_the_first_mirrored_one(regions):
    regions.produce(regions.east, "a b")
    await pause_s(1)
    await regions.mirror("", at="latest", added_ms=wall_ms())
    regions.produce(regions.east, "c")
    await pause_s(5)
    assert "begins at source offset 2" in await refusal(regions, 1)
    assert await unread(regions, 2) == await unread(regions, 0, back=True) == ("c", True)


@pytest.mark.long_except("False")
@pytest.mark.parametrize("is_linked", [True, False])
async def test_a_record_that_was_left_out(regions, is_linked):
    regions.east.corrupt(*SOURCE, 1)
    await regions.mirror("a bad c d")
    await regions.resume("next")
    regions.east._partition(*SOURCE).corrupt.clear()
    if not is_linked:
        await regions.stop(regions.source, regions.target)
    await pause_s(15)
    assert "skipped" in await refusal(regions, 0)
    assert await unread(regions, 3) == ("d", True)


@pytest.mark.long_except("False")
@pytest.mark.parametrize("back", [False, True])
async def test_a_recreated_source_has_no_translation(regions, back):
    await regions.mirror("a b")
    regions.east.recreate("t")
    await pause_s(15)
    assert "TopicRecreated" in await refusal(regions, 1, back=back)


@pytest.mark.long
async def test_each_node_answers_for_its_partitions(regions):
    regions.east.grow("t", 2)
    await regions.add_node()
    regions.produce(regions.east, "- x y", ("t", 1))
    await regions.mirror("a b")
    report = await regions.ask(regions.target, f"{ROUTE}&offsets=1:2,0:2")
    assert (report["exact"], [row["translated"] for row in report["partitions"]]) == (True, [2, 1])
    regions.silence(*regions.others)
    report = await regions.ask(regions.target, f"{ROUTE}&offsets=1:2,0:2")
    assert [row["translated"] for row in report["partitions"]] == [2, None]


async def test_bad_requests_name_the_field(regions):
    await regions.mirror("a")
    many = ",".join(f"{number}:0" for number in range(251))
    queries = {
        "offsets": ["", "&offsets=5", "&offsets=0:-1", "&offsets=0:1,0:2", f"&offsets={many}"],
        "partition": ["&offsets=1:0"],
        "back": ["&offsets=0:0&back=maybe"],
        "to": ["&offsets=0:0&to=north"],
        "topic": ["ypo&offsets=0:0"],
    }
    for field, query in ((name, text) for name, texts in queries.items() for text in texts):
        with pytest.raises(InvalidChangeError) as caught:
            await regions.ask(regions.target, ROUTE + query)
        assert caught.value.field == field


@pytest.mark.parametrize(
    ("result", "flags", "exit_code"), [(7, [], 0), (7, ["--exact"], 1), (None, [], 1)]
)
def test_the_command_joins_portions_and_sets_its_exit_code(monkeypatch, result, flags, exit_code):
    async def get_json(_url, path, _access):
        last = {"translated": result, "exact": False, "reason": "why"}
        row = last if "39%3A5" in path else {"translated": 6, "exact": True, "reason": ""}
        names = {"topic": "t", "target": "a.t", "from": "a", "to": "b", "back": False}
        return names | {"partitions": [{"partition": 0, "offset": 5, **row}]}

    monkeypatch.setattr(mirror_translate, "get_json", get_json)
    words = ["t", *(f"{number}:5" for number in range(40)), "--from=a", "--to=b", *flags]
    done = CliRunner().invoke(mirror_translate.translate, [*words, "--url=http://127.0.0.1:1"])
    assert (done.exit_code, "exact" in done.output, "why" in done.output) == (exit_code, True, True)
