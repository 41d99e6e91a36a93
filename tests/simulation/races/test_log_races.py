"""Calls about one service log that overtake each other at each request to Kafka."""

import base64
import contextlib
from functools import partial
from typing import NamedTuple

import pytest

from tests.harness.simulated.nodes.seams import Timers
from tests.harness.simulated.nodes.world import LEAN, World
from tests.harness.simulated.races import Races

SETTINGS = LEAN | {"mirror": {"enabled": True}}

either_pauses = pytest.mark.parametrize("is_swapped", [False, True])


class Entry(NamedTuple):
    term: int
    index: int
    text: str


class Answer(NamedTuple):
    status: int
    body: dict

    @property
    def outcome(self):
        return "ok" if self.status == 200 else self.body["error"]["reason"]

    @property
    def entries(self):
        return [
            Entry(entry["term"], entry["index"], base64.b64decode(entry["data"]).decode())
            for entry in self.body.get("entries", ())
        ]


FIRST = Entry(1, 1, "first")
SECOND = Entry(1, 2, "second")


class Log:
    """The calls about one log, without the retries of a client."""

    def __init__(self, name):
        self._path = f"/logs/{name}"

    async def begin(self, node, *entries, failover=True):
        for entry in entries:
            answer = await self.append(node, entry, wait="all", failover=failover)
            assert answer.outcome == "ok", answer
        return self

    async def append(self, node, entry, **fields):
        data = base64.b64encode(entry.text.encode()).decode()
        entries = [{"term": entry.term, "index": entry.index, "data": data}]
        return Answer(*await node.post(self._path, {"entries": entries, **fields}))

    async def promote(self, node):
        return Answer(*await node.post(f"{self._path}/promote", {}))

    async def trim(self, node, last):
        path = f"{self._path}/snapshot?index={last.index}&term={last.term}&trim=true&wait=all"
        return Answer(*await node.request("PUT", path, data=b"state"))

    async def read(self, node, start=1):
        return Answer(*await node.get(f"{self._path}?from={start}"))


@contextlib.asynccontextmanager
async def running(*names, east_nodes=1):
    async with World(names, settings=SETTINGS, rare=Timers.ALL) as world:
        world["east"].node_count = east_nodes
        await world.start()
        yield world


@pytest.mark.long
@pytest.mark.parametrize(
    ("is_swapped", "east_nodes", "wait"), [(False, 1, "none"), (True, 2, "none"), (True, 2, "all")]
)
async def test_a_takeover_keeps_an_append_that_was_acknowledged(is_swapped, east_nodes, wait):
    async with running("east", "west", east_nodes=east_nodes) as world:
        west = world["west"].node
        outcomes = set()
        for east in world["east"].nodes:  # only one of them answers west
            races = Races(world.lives, only="after|append")
            for attempt in races:
                log = await Log(f"{east}-{attempt}").begin(east, FIRST)

                promoted, appended = await races.run(
                    partial(log.promote, west),
                    partial(log.append, east, SECOND, wait=wait),
                    is_swapped=is_swapped,
                )

                assert promoted.outcome == "ok", promoted
                kept = [FIRST, SECOND][: promoted.body["last_index"]]
                assert FIRST in kept
                assert SECOND in kept or appended.outcome != "ok"
                assert (await log.read(west)).entries == kept
                assert (await log.append(east, Entry(1, 3, "late"))).outcome == "NotOrigin"
                outcomes.add(appended.outcome)
        assert outcomes == {"ok", "NotOrigin"}


async def test_a_takeover_that_is_cut_off_loses_no_entry():
    """North still confirms for east, unless it has heard of the takeover."""

    async def append_without_west(log):
        world.cut("west", "east")
        world.cut("west", "north")
        return await log.append(east, SECOND, wait="one", wait_s=0.3)

    async with running("east", "west", "north") as world:
        east, west, _ = world.lives
        races = Races([west], only=r"append\(dwcp.settings")
        outcomes = set()
        for attempt in races:
            log = await Log(f"raft-{attempt}").begin(east, FIRST)

            promoted, appended = await races.run(
                partial(log.promote, west), partial(append_without_west, log)
            )

            if promoted.outcome == appended.outcome == "ok":
                assert (await log.read(west)).entries == [FIRST, SECOND]
            outcomes.add(promoted.outcome)
            world.heal()
        assert outcomes >= {"ok", "RegionUnreachable"}


@pytest.mark.long_except("2-True")
@pytest.mark.parametrize("failover", [False, True])
@pytest.mark.parametrize("east_nodes", [1, 2])
async def test_appends_of_two_leaders(east_nodes, failover):
    async with running("east", "west", east_nodes=east_nodes) as world:
        nodes = world["east"].nodes
        entries = [FIRST]
        log = await Log("raft").begin(nodes[0], FIRST, failover=failover)
        for is_swapped in (False, True):
            races = Races(world.lives)
            for _ in races:
                term, index, _ = entries[-1]
                entries.append(Entry(term + 1, index + 1, "elected"))

                deposed, elected = await races.run(
                    partial(log.append, nodes[0], Entry(term, index + 1, "deposed"), wait="all"),
                    partial(log.append, nodes[-1], entries[-1], wait="all"),
                    is_swapped=is_swapped,
                )

                assert elected.outcome == "ok", elected
                assert deposed.outcome in ("ok", "StaleTerm", "NotYet", "OutcomeUnknown"), deposed
                if deposed.outcome == "ok":  # then the log that was confirmed had its entry
                    assert deposed.body["last_term"] == term
                for node in world.lives:
                    assert (await log.read(node)).entries == entries


@pytest.mark.long
async def test_a_new_leader_appends_where_a_transaction_takes_more_offsets():
    async with running("east", "west") as world:
        node = world["east"].node
        world["east"].cluster.opening_offsets = 1
        log = await Log("raft").begin(node, FIRST)
        elected = Entry(FIRST.term + 1, FIRST.index + 1, "elected")

        assert (await log.append(node, elected, committed=True)).outcome == "ok"
        assert (await log.read(node)).entries == [FIRST, elected]


@pytest.mark.long_except("(1, 0)-False")
@pytest.mark.parametrize(
    ("rises", "failover"),
    [((0, 1), True), ((1, 0), False), ((2, 1), True), ((1, 1), False)],
    ids=str,
)
async def test_committed_entries_of_two_writers(rises, failover):
    """A repeat succeeds too. Of two different entries, only the one that is kept does."""
    async with running("east", "west", east_nodes=2) as world:
        nodes = world["east"].nodes
        entries = [FIRST]
        log = await Log("raft").begin(nodes[0], FIRST, failover=failover)
        races = Races(world.lives, only="append|writer|end_offsets")
        for _ in races:
            term, index, _ = entries[-1]
            rivals = [Entry(term + rise, index + 1, "committed") for rise in rises]

            answers = await races.run(
                partial(log.append, nodes[0], rivals[0], committed=True),
                partial(log.append, nodes[1], rivals[1], committed=True),
            )

            outcomes = dict(zip(rivals, (answer.outcome for answer in answers), strict=True))
            kept = [entry for entry, outcome in outcomes.items() if outcome == "ok"]
            assert len(kept) == 1, answers
            assert {answer.outcome for answer in answers} <= {"ok", "EntryMismatch", "StaleTerm"}
            entries += kept
            assert (await log.append(nodes[0], *kept, wait="all")).body["appended"] == 0
            for node in world.lives:
                assert (await log.read(node)).entries == entries


@pytest.mark.long
@pytest.mark.parametrize("failover", [False, True])
@pytest.mark.parametrize("east_nodes", [1, 2])
async def test_appends_of_one_term_and_index(east_nodes, failover):
    """A repeat succeeds too. Of two different entries, only the one that is kept does."""
    async with running("east", "west", east_nodes=east_nodes) as world:
        nodes = world["east"].nodes
        entries = [FIRST]
        log = await Log("raft").begin(nodes[0], FIRST, failover=failover)
        for texts in ("aa", "ab"):
            races = Races(world.lives)
            for _ in races:
                rivals = [Entry(1, len(entries) + 1, text) for text in texts]

                answers = await races.run(
                    partial(log.append, nodes[0], rivals[0], wait="all"),
                    partial(log.append, nodes[-1], rivals[1], wait="all"),
                )

                outcomes = [answer.outcome for answer in answers]
                kept = rivals[outcomes.index("ok")]
                assert outcomes == ["ok" if entry == kept else "EntryMismatch" for entry in rivals]
                entries.append(kept)
                for node in world.lives:
                    assert (await log.read(node)).entries == entries


@pytest.mark.long_except("east-1-True")
@either_pauses
@pytest.mark.parametrize("reader_name", ["east-0", "east-1", "west-0"])
async def test_a_read_during_a_trim_is_whole_or_names_the_snapshot(
    reader_name, is_swapped, monkeypatch
):
    monkeypatch.setattr("streams.service_logs.io.stored_log.RECENT_RECORDS", 0)  # as in a long log
    async with running("east", "west", east_nodes=2) as world:
        east = world["east"].node
        (reader,) = (node for node in world.lives if node.name == reader_name)
        log = Log("raft")
        races = Races([east, reader])
        outcomes = set()
        for attempt in races:
            trimmed, kept = (Entry(1, 2 * attempt + index, "entry") for index in (1, 2))
            await log.begin(east, trimmed, kept)

            trim, page = await races.run(
                partial(log.trim, east, trimmed),
                partial(log.read, reader, trimmed.index),
                is_swapped=is_swapped,
            )

            assert (trim.outcome, trim.body["trim_error"]) == ("ok", "")
            if page.outcome == "EntriesGone":
                assert page.body["snapshot_index"] == trimmed.index
            else:
                assert page.entries == [trimmed, kept], page
            assert (await log.read(reader, kept.index)).entries == [kept]
            outcomes.add(page.outcome)
        assert outcomes == {"ok", "EntriesGone"}
