"""`dwcp state undo` and `dwcp state dump --at`, as an operator meets them."""

import asyncio
import contextlib
import contextvars
import json
import re
import time
from unittest.mock import patch

import pytest

from connectors.timing import wall_ms
from dwcp.cli import terminal
from schemas.errors import LogUnavailableError
from schemas.levels import LOWEST_LEVEL
from schemas.past_times import time_text
from streams.state.history import checkpoints
from streams.state.history.io import keeper, undoer
from streams.state.history.io.history import StateHistory
from streams.state.partitions.appending.log_writer import OwnLogWriter
from streams.state.tables.io.partition import TablePartition
from streams.topics import HISTORY, REPLICA, STATE
from tests.harness.cli import typed
from tests.harness.erasures import carried_out, erase, request_erasure
from tests.harness.simulated.history import documents, dump, moment, put, refusal, undo, write
from tests.harness.simulated.nodes.world import LEAN, Timers, World, merged
from tests.harness.simulated.tables import HOUR_MS, sites
from tests.harness.simulated.topology import federate, simulated
from tests.harness.web_node import encrypted

SLOW = pytest.mark.long("test_a_bad_deploy_is_undone_and_the_undo_too")


@contextlib.asynccontextmanager
async def started(*names, node_count=1, **settings):
    settings = merged(LEAN, {"state": {"partition_count": 2}}, settings)
    world = World(names, node_count=node_count, settings=settings, rare=Timers.BESIDE_STATE)
    async with world:
        await world.start()
        await asyncio.sleep(1)
        yield world


@contextlib.contextmanager
def after_the_plan(step):
    """Confirm the plan, and take a step just before its first partition is undone."""
    done, rebuild, outside = [], StateHistory.rebuild, contextvars.copy_context()

    def confirm(*_):
        done.append(False)

    async def rebuild_later(self, *arguments):
        if done == [False]:
            done[0] = True
            await outside.run(asyncio.ensure_future, step())
        async with contextlib.aclosing(rebuild(self, *arguments)) as parts:
            async for part in parts:
                yield part

    with (
        patch.object(terminal, "is_at_terminal", return_value=True),
        patch.object(terminal, "confirm", confirm),
        patch.object(StateHistory, "rebuild", rebuild_later),
    ):
        yield
    assert done == [True]


def counts(answer):
    return answer["change"], answer["bring_back"], answer["delete"]


async def test_a_bad_deploy_is_undone_and_the_undo_too():
    async with started("east", "west", node_count=2) as world:
        east, west = world
        typed_fields = {"add": {"/n": 10}, "insert": {"/tags": ["a"]}, "concurrent": {"/c": 1}}
        for name in ("s/typed", "s/typed-gone"):
            await write(east, put(name, {"x": 1}, type="t"), {"entity": name, **typed_fields})
        await write(east, put("s/1", {"v": 1}, type="t"), put("s/2", {"v": 2}), put("t/1", {}))
        await asyncio.sleep(0.2)
        good, before = await dump(east, "--prefix s/"), await moment()
        await write(
            west,
            *(put("s/1", {"bad": number}, type="u") for number in range(10)),
            *(put("s/2", None), put("s/typed-gone", None), put("s/3", {}), put("t/1", {"v": 1})),
            {"entity": "s/typed", "add": {"/n": 5, "/m": 1}, "insert": {"/tags": ["bad"]}},
            {"entity": "s/typed", "discard": {"/tags": ["a"]}, "concurrent": {"/c": 2}},
        )
        bad = await dump(west)
        assert await dump(west, f"--prefix s/ --at {before}") == good
        assert await documents(east, f"--at {before} --type t --where /v=1") == {"s/1": {"v": 1}}

        line = f"state undo --prefix s/ --to {before}"
        unconfirmed = await typed(line, east.node)
        assert (unconfirmed.exit_code, "Give --yes" in unconfirmed.output) == (2, True)
        assert "change 2, such as s/1, s/typed\n" in unconfirmed.stdout
        assert counts(await undo(east, f"--prefix s/ --to {before} --dry-run")) == (2, 2, 1)
        with (
            patch.object(terminal, "is_at_terminal", return_value=True),
            patch("click.confirm", side_effect=[False, True]),
        ):
            assert (await typed(line, east.node)).exit_code == 1
            assert await dump(east) == bad
            done = await typed(line, east.node)
        assert "undone: 2 changed, 2 brought back, 1 deleted" in done.stdout
        await asyncio.sleep(1)
        for region in world:
            assert await dump(region) == good | {"t/1": bad["t/1"]}
        assert counts(await undo(west, f"--prefix s/ --to {before} --yes")) == (0, 0, 0)

        await undo(west, done.stdout.partition("dwcp state undo")[2] + " --yes")
        for region in world:
            assert await dump(region) == bad


async def test_writes_after_the_plan_win_and_a_busy_counter_is_named():
    async with started("east", "west") as world:
        east, west = world
        await write(
            east, *(put(f"s/{name}", {"v": 0}) for name in ("put", "patch", "busy", "race"))
        )
        await write(
            east, *({"entity": f"s/{name}", "add": {"/n": 10}} for name in ("busy", "race"))
        )
        before = await moment()
        for name in ("put", "patch", "busy", "race", "new"):
            await write(west, {"entity": f"s/{name}", "patch": {"/v": "bad"}})
        await write(
            west, *({"entity": f"s/{name}", "add": {"/n": 60}} for name in ("busy", "race"))
        )

        async def write_later():
            await write(west, {"entity": "s/busy", "add": {"/n": 1}})
            await write(west, {"entity": "s/new", "patch": {"/w": 1}})
            await asyncio.sleep(0.2)
            world.cut("east", "west")  # so the undo does not know of the others
            await write(west, put("s/put", {"v": 2}), {"entity": "s/patch", "patch": {"/w": 2}})
            await write(west, {"entity": "s/race", "add": {"/n": 1}})

        append = OwnLogWriter.append_fenced

        async def append_after_an_add(self, records):
            if any(b"s/race" in record.value for record in records):
                await write(east, {"entity": "s/race", "add": {"/n": 100}})
            return await append(self, records)

        with (
            after_the_plan(write_later),
            patch.object(OwnLogWriter, "append_fenced", append_after_an_add),
        ):
            done = await undo(east, f"--prefix s/ --to {before}", 1)
        left = {line["entity"]: line["left"] for line in done["left"]}
        assert (left.keys(), left["s/busy"].endswith(": /n")) == ({"s/busy", "s/new"}, True)
        world.heal()
        await asyncio.sleep(5)
        for region in world:
            assert await documents(region) == {
                "s/put": {"v": 2},
                "s/patch": {"v": 0, "w": 2},
                "s/busy": {"v": 0, "n": 71},
                "s/race": {"v": 0, "n": 111},
                "s/new": {"v": "bad", "w": 1},
            }


@SLOW
async def test_bad_adds_that_later_writes_disguise_are_named():
    async with started("east") as (east,):
        await write(east, *({"entity": name, "add": {"/n": 10}} for name in ("s/even", "s/both")))
        before = await moment()
        await write(east, *({"entity": f"s/{n}", "add": {"/n": -1}} for n in ("even", "new")))
        await write(east, {"entity": "s/both", "add": {"/n": -1}, "patch": {"/bad": 1}})

        async def write_later():
            await write(east, *({"entity": f"s/{n}", "add": {"/n": 1}} for n in ("even", "both")))
            await write(east, put("s/new", {"v": 1}))  # it keeps the counter

        with after_the_plan(write_later):
            done = await undo(east, f"--prefix s/ --to {before}", 1)
        doubtful = {line["entity"] for line in done["left"] if line["needs_attention"]}
        assert doubtful == {"s/even", "s/both", "s/new"}
        wanted = {"s/even": {"n": 10}, "s/both": {"n": 10}, "s/new": {"v": 1, "n": -1}}
        assert await documents(east) == wanted


@SLOW
async def test_a_set_that_a_concurrent_counter_hides_is_undone_too():
    async with started("east", "west") as world:
        east, west = world
        await write(east, put("s/1", {"v": 1}))
        before = await moment()
        world.cut("east", "west")
        await write(west, {"entity": "s/1", "add": {"/x": 3}})
        await write(east, {"entity": "s/1", "insert": {"/x/tags": ["bad"]}})
        world.heal()
        await undo(east, f"--prefix s/ --to {before} --yes")
        assert await documents(west) == {"s/1": {"v": 1}}


async def test_a_repeat_after_an_interruption_uses_the_same_times(monkeypatch):
    monkeypatch.setattr(undoer, "PORTION_ENTITIES", 1)
    async with started("east") as (east,):
        names = [f"s/{number}" for number in range(6)]
        await write(east, *(put(name, {"v": "good"}) for name in names))
        await asyncio.sleep(5)
        await write(east, *(put(name, {"v": "bad"}) for name in names))
        append, appended = OwnLogWriter.append_fenced, []

        async def append_twice(self, records):
            if len(appended) == 2:
                raise LogUnavailableError("Kafka is away")
            appended.append(records)
            return await append(self, records)

        with patch.object(OwnLogWriter, "append_fenced", append_twice):
            assert "run the same command again" in await refusal(
                east, "undo --prefix s/ --to '3s ago' --yes"
            )
        unfinished = [
            name for name, found in (await documents(east)).items() if found["v"] == "bad"
        ]
        east.kill()
        await east.start()
        await write(east, put(unfinished[0], {"v": "later"}))
        await asyncio.sleep(5)
        with patch("streams.web.state.history.SAME_AGE_MS", 4_000):
            assert "was interrupted" in await refusal(east, "undo --prefix s/ --to '3s ago' --yes")

        done = await undo(east, "--prefix s/ --to '3s ago' --yes")
        assert (done["is_resumed"], counts(done)) == (True, (3, 0, 0))
        wanted = {name: {"v": "later" if name == unfinished[0] else "good"} for name in names}
        assert await documents(east) == wanted
        assert not (await undo(east, "--prefix s/ --to '3s ago' --dry-run"))["is_resumed"]


async def test_a_prefix_that_is_mistyped_or_empty_is_refused():
    async with started("east") as (east,):
        await write(east, put("stock/1", {"v": 1}))
        await asyncio.sleep(5)

        assert "no entity's id" in await refusal(east, "undo --prefix stok/ --to '2s ago' --yes")
        assert counts(await undo(east, "--prefix stock/ --to '2s ago' --yes")) == (0, 0, 0)
        empty = await typed("state undo --prefix '' --to '2s ago' --yes", east.node)
        assert (empty.exit_code, "all entities" in empty.output) == (2, True)


async def test_times_that_cannot_be_served_are_refused():
    async with started("east", "west") as world:
        east, west = world
        await write(east, put("s/1", {}))
        earliest = re.search(r"served is (\S+)\.", await refusal(east, "dump --at '1h ago'"))[1]
        assert await documents(east, f"--at {earliest}") == {}
        assert earliest in await refusal(east, "undo --prefix s/ --to '1h ago' --yes")
        assert "past time" in await refusal(east, f"dump --at {time_text(wall_ms() + HOUR_MS)}")
        assert "time zone" in await refusal(east, "dump --at '2027-01-02 15:04'")

        await asyncio.sleep(1)
        before = await moment()
        await write(east, put("s/1", {"bad": 1}))
        await asyncio.sleep(2)
        world.cut("east", "west")
        await asyncio.sleep(2)
        assert "west has arrived only up to" in await refusal(east, "dump --at '1s ago'")
        assert "west: silent" in await refusal(east, f"undo --prefix s/ --to {before} --yes")
        assert await documents(east, f"--at {before}") == {"s/1": {}}
        assert await documents(east) == await documents(west) == {"s/1": {"bad": 1}}


@SLOW
async def test_a_state_transfer_ends_the_history_also_after_a_restart():
    async with started("east", "west") as world:
        east, west = world
        await west.stop()
        await write(east, put("s/1", {"v": 1}))
        before = await moment()
        await write(east, put("s/1", {"v": 2}))
        await asyncio.sleep(35)  # for a snapshot
        for number, owned in east.node.manager.active.items():
            await owned.snapshot()
            east.cluster.truncate(STATE, number, owned.positions[STATE])
        with patch.object(keeper.Keeper, "_tick", return_value=False):
            await west.start()
            await asyncio.sleep(5)
            assert await documents(west) == {"s/1": {"v": 2}}
            west.kill()
            await west.start()
            assert "no history yet" in await refusal(west, f"dump --at {before}")
        await asyncio.sleep(5)
        earliest = re.search(r"served is (\S+)\.", await refusal(west, f"dump --at {before}"))[1]
        assert earliest > before
        assert await documents(west, f"--at {earliest}") == {"s/1": {"v": 2}}


@SLOW
async def test_a_region_that_was_off_serves_that_time_from_its_peers_log():
    async with started("east", "west") as (east, west):
        await west.stop()
        await write(east, put("s/1", {"v": 1}))
        before = await moment()
        await write(east, put("s/1", {"v": 2}))
        await west.start()
        assert await documents(west, f"--at {before}") == {"s/1": {"v": 1}}


@SLOW
async def test_a_peer_whose_clock_is_ahead_stops_an_undo():
    async with started("east", "west") as (east, west):
        before = await moment()
        west.cluster._wall_ms = lambda: time.time_ns() // 1_000_000 + 60_000
        await write(west, put("s/1", {"bad": 1}))
        await asyncio.sleep(2)
        assert "wrong clock" in await refusal(east, f"undo --prefix s/ --to {before} --yes")


async def test_what_has_merely_expired_stays_away():
    async with started("east") as (east,):
        await write(east, put("s/short", {}, ttl_s=5), put("s/renewed", {}, ttl_s=5))
        await write(east, put("s/cut", {}), put("s/long", {}, ttl_s=900), put("s/old", {}, ttl_s=1))
        await asyncio.sleep(1.2)
        good, before = await dump(east, "--at '0s ago'"), await moment()
        assert "s/old" not in good
        await write(east, put("s/renewed", {"bad": 1}), put("s/cut", {}, ttl_s=1))
        await write(east, put("s/long", None))
        await asyncio.sleep(7)
        assert counts(await undo(east, f"--prefix s/ --to {before} --yes")) == (0, 2, 0)
        assert await dump(east) == {name: good[name] for name in ("s/cut", "s/long")}


async def test_erased_subjects_stay_away_and_encrypted_ones_encrypted(tmp_path):
    async with started("east", "west", **encrypted(tmp_path, "p")) as world:
        east, west = world
        names = ("p/1", "p/2", "s/1", "s/2")
        await write(east, *(put(name, {"good": f"of {name}"}) for name in names))
        await write(east, {"entity": "p/1", "patch": {"/also": "of p/1"}})
        good, before = await documents(east), await moment()
        await write(east, *(put(name, {"bad": 1}) for name in names))
        for subject in ("p/2", "s/2"):
            await erase(west.node, subject, wait_s=20)
            del good[subject]
        await write(west, put("s/2", {"anew": 1}))
        later = await moment()

        assert await documents(east, f"--at {before}") == good
        assert counts(await undo(west, f"--prefix '' --to {before}")) == (2, 0, 0)
        for region in world:
            assert await documents(region) == good | {"s/2": {"anew": 1}}
            for topic in (STATE, REPLICA, HISTORY):
                stored = [r for n in (0, 1) for r in region.cluster.read_uncommitted((topic, n))]
                assert not any(b"of p/" in (record.value or b"") for record in stored)
        assert (await documents(east, f"--at {later}"))["s/2"] == {"anew": 1}


@SLOW
async def test_an_erasure_waits_for_an_undo_that_has_decided_already():
    async with started("east") as (east,):
        await write(east, put("s/1", {"good": 1}))
        before = await moment()
        await write(east, put("s/1", None))
        append, erasing = OwnLogWriter.append_fenced, []

        async def append_late(self, records):
            if not erasing:
                erasing.append(asyncio.ensure_future(request_erasure(east.node, "s/1")))
                await asyncio.sleep(3)
            return await append(self, records)

        with patch.object(OwnLogWriter, "append_fenced", append_late):
            await typed(f"state undo --prefix s/ --to {before} --yes", east.node)
        await carried_out(east, await erasing[0])
        assert await documents(east) == {}


@SLOW
async def test_an_erasure_dates_the_checkpoints_that_hold_its_subject(monkeypatch):
    monkeypatch.setattr(keeper, "ROUND_S", 2)
    monkeypatch.setattr(checkpoints, "INTERVAL_MS_MIN", 2_000)
    monkeypatch.setattr(checkpoints, "LOG_BYTES_PER_BYTE", 0)
    async with started("east") as (east,):
        await write(east, put("s/1", {"name": "Ann"}))
        await asyncio.sleep(6)
        _, report = await erase(east.node, "s/1")
        dates_s = {row["topic"]: row["gone_by_s"] for row in report["readable"]}
        assert 168 < (dates_s[HISTORY] - time.time()) / 3_600 < 169


@SLOW
async def test_an_undo_sends_nothing_where_its_writer_forbids_it():
    settings = merged(LEAN, {"state": {"partition_count": 2}})
    names = ["east", "west", "north"]
    async with World(names, settings=settings, rare=Timers.BESIDE_STATE) as world:
        east, west, north = world
        east.configure(residency={"key_spaces": {"s": ["west"]}})
        await world.start()
        await asyncio.sleep(15)
        await write(east, put("s/1", {"good": 1}))
        before = await moment()
        await write(east, put("s/1", {"bad": 1}))
        (left,) = (await undo(west, f"--prefix s/ --to {before} --yes", 1))["left"]
        assert "run the undo in east" in left["left"]
        await undo(east, f"--prefix s/ --to {before} --yes")
        assert await documents(west) == {"s/1": {"good": 1}}
        assert await documents(north) == await documents(north, f"--at {before}") == {}


@SLOW
async def test_a_region_that_lacks_a_key_spaces_past_does_not_undo_it():
    residency = {"key_spaces": {"s": ["east"], "own": []}}
    async with started("east", "west", residency=residency) as (east, west):
        await asyncio.sleep(15)
        await write(east, put("s/1", {"good": 1}), put("own/1", {"good": 1}))
        before = await moment()
        await write(west, put("s/1", {"bad": 1}), put("own/1", {"bad": 1}))
        for prefix in ("s/1", "s/", "''"):
            text = await refusal(west, f"undo --prefix {prefix} --to {before} --dry-run")
            assert "run the undo in east" in text
        assert counts(await undo(west, f"--prefix own/ --to {before} --dry-run")) == (0, 0, 1)
        assert counts(await undo(east, f"--prefix '' --to {before}")) == (1, 0, 0)
        assert await documents(east) == {"s/1": {"good": 1}, "own/1": {"good": 1}}


@SLOW
async def test_a_region_that_keeps_its_state_undoes_only_its_own_writes():
    settings = merged(LEAN, {"state": {"partition_count": 2}})
    async with World(["east", "west"], settings=settings, rare=Timers.BESIDE_STATE) as world:
        east, west = world
        west.configure(state={"replicated": False})
        await world.start()
        await asyncio.sleep(15)
        await write(east, put("s/1", {"good": 1}), put("s/2", {"good": 1}))
        before = await moment()
        await write(east, put("s/1", {"bad": 1}))
        await write(west, put("s/2", {"bad": 1}))
        (left,) = (await undo(west, f"--prefix s/ --to {before} --yes", 1))["left"]
        assert (left["entity"], "run the undo in east" in left["left"]) == ("s/1", True)
        await undo(east, f"--prefix s/ --to {before} --yes")
        for region in world:
            assert await documents(region) == {"s/1": {"good": 1}, "s/2": {"good": 1}}


@SLOW
async def test_rows_that_were_reprocessed_with_their_old_timestamps_are_undone():
    async with sites("east", "west") as (east, west):
        await east.region.world.start()
        east.create()
        await east.add()
        good = {"a": {"good": 1}, "b": {"good": 2}}
        for key, row in good.items():
            east.produce(key, row)
        await east.shows(good)
        await asyncio.sleep(3)
        before = await moment()
        for number in range(2):
            east.produce("a", {"bad": number}, age_ms=HOUR_MS)
            east.produce("b", None, age_ms=HOUR_MS)
            await east.shows({"a": {"bad": number}})
        for site in (east, west):
            found = await documents(site.region, f"--prefix orders/ --at {before}")
            assert found == {f"orders/{key}": row for key, row in good.items()}
        assert counts(await undo(west.region, f"--prefix orders/ --to {before} --yes")) == (1, 1, 0)
        await east.shows(good)


@SLOW
async def test_rows_keep_their_bytes_and_those_of_a_dropped_table_stay_away():
    async with sites("east") as (site,):
        east, row = site.region, b'{\n "price": 1.10, "id": 123456789012345678901234567890}'
        await east.start()
        site.create()
        await site.add()
        site.produce("a", row)
        await site.shows({"a": json.loads(row)})
        before = await moment()
        site.produce("a", {"bad": 1})
        await site.shows({"a": {"bad": 1}})
        await undo(east, f"--prefix orders/ --to {before} --yes")
        assert site.records()[-1].value == row
        site.produce("a", {"later": 1})
        await site.shows({"a": {"later": 1}})

        await site.remove()
        assert (await typed("table drop orders --yes", east.node)).exit_code == 0
        assert "no entity" in await refusal(east, f"undo --prefix orders/ --to {before} --yes")
        assert await documents(east, f"--prefix orders/ --at {before}") == {}


@SLOW
async def test_a_peers_backlog_of_rows_stops_an_undo():
    async with sites("east", "west", node_count=2) as (east, west):
        await east.region.world.start()
        west.create()
        await west.add()
        west.produce("a", {"good": 1})
        await west.shows({"a": {"good": 1}})
        await asyncio.sleep(3)
        before, load, may_load = await moment(), TablePartition.load, asyncio.Event()

        async def load_later(*arguments, **options):
            await may_load.wait()
            return await load(*arguments, **options)

        with patch.object(TablePartition, "load", load_later):
            west.produce("a", {"bad": 1})
            await asyncio.sleep(0.1)
            line = f"--prefix orders/ --to {before} --yes"
            assert "west has not loaded all" in await refusal(east.region, f"undo {line}")
            may_load.set()
        assert counts(await undo(east.region, line)) == (1, 0, 0)
        await west.shows({"a": {"good": 1}})


@SLOW
async def test_an_entity_beyond_one_record_is_dumped_and_named(monkeypatch):
    monkeypatch.setattr(keeper, "ROUND_S", 2)
    monkeypatch.setattr(checkpoints, "INTERVAL_MS_MIN", 2_000)
    async with started("east") as (east,):
        east.cluster.set_settings(HISTORY, {"max.message.bytes": str(1 << 20)})
        for name in "abc":
            await write(east, {"entity": "s/1", "patch": {f"/{name}": name * 600_000}})
        await asyncio.sleep(6)
        assert max(event.get("size_bytes", 0) for _, _, event in east.world.events) > 1 << 20
        good, before = await dump(east), await moment()
        await write(east, put("s/1", {}))
        assert await dump(east, f"--at {before}") == good
        (left,) = (await undo(east, f"--prefix s/ --to {before} --yes", 1))["left"]
        assert "too large" in left["left"]


@SLOW
async def test_old_checkpoints_go_and_the_history_keeps_its_length(monkeypatch):
    monkeypatch.setattr(keeper, "ROUND_S", 2)
    monkeypatch.setattr(checkpoints, "HOUR_MS", 1_000)  # so the history has 24 s
    async with started("east") as (east,):
        times = []
        for number in range(60):
            await write(east, put("s/1", {"v": number}))
            times.append(await moment())
            await asyncio.sleep(1.9)
            if number >= 12 and number % 4 == 0:
                assert await documents(east, f"--at {times[-12]}") == {"s/1": {"v": number - 11}}
        await asyncio.sleep(25)
        assert "earliest" in await refusal(east, f"dump --at {times[0]}")
        assert all(start > 0 for start, _ in east.cluster.offsets(HISTORY))

        await east.stop()
        east.configure(state={"history_hours": 0})
        await east.start()
        await asyncio.sleep(3)
        assert all(start == end for start, end in east.cluster.offsets(HISTORY))
        assert "history_hours" in await refusal(east, "dump --at '1s ago'")


@SLOW
@simulated
async def test_the_history_begins_when_no_node_of_0_8_0_is_left():
    world = await federate(["ab"])
    region, older = world["a"], world["a"].launch()
    older.level = LOWEST_LEVEL
    await older.ready()
    await world.start("b")
    assert "upgrade" in await refusal(region, "dump --at '0s ago'")
    assert HISTORY not in region.cluster.topics()

    await older.stop()
    await region.start()
    await write(region, put("s/1", {}))
    await world.sleep(5)
    assert await documents(region, "--at '1s ago'") == {"s/1": {}}
