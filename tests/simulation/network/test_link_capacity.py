"""What a lightly loaded link knows of its capacity: real nodes behind a shaping proxy."""

import asyncio
import contextlib
import time
from types import SimpleNamespace
from unittest.mock import patch

import pytest

from connectors.log import NewRecord
from connectors.memory import MemoryLog
from dwcp.demo import stages
from dwcp.demo.result import forecast_failure
from schemas.addresses import split_address
from streams import topics
from streams.links.io.probe_budget import ProbeBudget
from streams.links.questions import Question
from streams.links.shaping import Shape
from streams.move.status import MoveOptions, MoveOrder
from streams.placement.rates import link_rates
from streams.settings_topic import SettingsView
from tests.harness.faults.proxied import MIB
from tests.harness.faults.proxy import FaultyLink
from tests.harness.simulated.mirror_clusters import Cluster
from tests.harness.simulated.nodes.world import LEAN, Timers, World
from tests.harness.waiting import until

MBIT = 125_000
NOW = Question(max_age_s=0)


class Sender(World):
    """Ams dials iad through the proxy `wan`."""

    def __init__(self, daily_mib=1_024):
        sections = {
            "forecast": {"enabled": True},
            "state": {"partition_count": 1, "history_hours": 0},  # its upkeep writes time marks
            "baselines": {"interval_s": 0},
            "link": {"probe_mib_per_day": daily_mib, "data_streams_max": 8},
        }
        rare = Timers.ALL & ~Timers.STREAMS
        super().__init__(["ams", "iad"], settings=LEAN | sections, rare=rare)
        self.ams, self.iad = self

    @contextlib.asynccontextmanager
    async def linked(self, mbit_s, rtt_ms=80):
        host, port = split_address(*self.iad.link_addresses)
        self.wan = FaultyLink(host, port, delay_ms=rtt_ms / 2, rate_bytes_per_s=mbit_s * MBIT)
        async with self:
            # Time marks, baselines and the sweep of stray records would keep the link from idling.
            self.enter_context(patch("streams.state.agents.MARK_MS", 3_600_000))
            self.enter_context(patch("streams.state.gossip.sending.sweeper.SEARCH_PAUSE_S", 3_600))
            self.push_async_callback(self.wan.stop)
            self.ams.configure(peers={"iad": [f"127.0.0.1:{await self.wan.start()}"]})
            await self.start("iad")
            await self.start("ams")
            module = self.ams.node.module("links")
            (outbound,) = module.senders.senders
            self.status, self.links = outbound.status, outbound.links
            self.capacities = module.capacities
            self.forecasts = self.ams.node.module("forecast")._forecasts
            await self.write(500)
            await asyncio.sleep(3)
            yield self

    def _path_between(self, _source, _target):
        """Only the proxy delays, and `Loopback.cut` cuts all."""
        return self.network.path

    async def write(self, size_bytes):
        for start in range(0, size_bytes, 50_000):
            record = NewRecord(None, self.dice.randbytes(min(50_000, size_bytes - start)))
            (offset,) = await self.ams.open_log().append(topics.STATE, 0, [record])
        partition = self.iad.node.manager.get(0)
        await until(lambda: partition.replicas.cursor("ams") > offset, 60, "the records")

    def ask(self, question=NOW):
        return self.ams.node.spawn(self.capacities.ask("iad", question))

    def shown(self):
        (row,) = self.forecasts.to_json(self.capacities.known())["forecasts"]
        return row | (row["horizons"][2] if row["horizons"] else {})


@pytest.mark.long
@pytest.mark.parametrize(("mbit_s", "rtt_ms"), [(0.5, 50), (10, 2), (40, 80), (20, 300)])
async def test_a_probe_finds_the_capacity_with_at_most_two_seconds_of_it(mbit_s, rtt_ms):
    async with Sender().linked(mbit_s, rtt_ms) as sender:
        assert sender.shown()["knowledge"] == "lower_bound"
        assert sender.status.probes == 0

        answer = await sender.ask()

        shown = sender.shown()
    assert (shown["knowledge"], shown["evidence"]) == ("measured", "probe")
    assert shown["predicted_mbit_s"] == pytest.approx(mbit_s, rel=0.1)
    assert shown["predicted_mbit_s"] == pytest.approx(answer.capacity.bytes_s / MBIT)
    assert 0 < answer.probe_bytes == sender.status.probe_bytes <= 2 * mbit_s * MBIT


@pytest.mark.long
async def test_a_past_dip_ages_then_expires_and_a_probe_replaces_it():
    async with Sender().linked(2) as sender:
        await sender.write(2_000_000)
        fresh = sender.shown()
        sender.wan.reshape(delay_ms=40, rate_bytes_per_s=20 * MBIT)
        await asyncio.sleep(300)
        aged = sender.shown()
        await asyncio.sleep(310)
        idle = sender.shown()
        await sender.write(500)
        await asyncio.sleep(2)
        light = sender.shown()
        await sender.ask(Question())
        probed = sender.shown()

    assert fresh["predicted_mbit_s"] == pytest.approx(2, rel=0.15)
    assert aged["age_s"] == pytest.approx(300, abs=5)
    assert (
        aged["lower_mbit_s"] < fresh["lower_mbit_s"] < fresh["upper_mbit_s"] < aged["upper_mbit_s"]
    )
    assert (idle["knowledge"], idle["lower_mbit_s"]) == ("unknown", 0)
    assert (light["knowledge"], light["is_lower_bound"]) == ("lower_bound", True)
    assert probed["predicted_mbit_s"] == pytest.approx(20, rel=0.1)
    assert sender.status.probes == 1


@pytest.mark.long
async def test_repeated_probes_of_a_thin_link_agree():
    async with Sender().linked(1, rtt_ms=50) as sender:
        for _ in range(3):
            await asyncio.sleep(1)
            assert (await sender.ask()).probe_bytes_s == pytest.approx(MBIT, rel=0.1)


@pytest.mark.long
@pytest.mark.parametrize("mbit_s", [1, 5, 20])
async def test_the_next_probe_follows_a_step(mbit_s):
    async with Sender().linked(10) as sender:
        await sender.ask()
        sender.wan.reshape(delay_ms=40, rate_bytes_per_s=mbit_s * MBIT)
        await asyncio.sleep(1)
        await sender.ask()
        await asyncio.sleep(3)

        assert sender.shown()["predicted_mbit_s"] == pytest.approx(mbit_s, rel=0.1)


@pytest.mark.long
async def test_an_ordinary_burst_makes_a_probe_unnecessary_and_is_stored():
    async with Sender().linked(10) as sender:
        await sender.write(10 * MBIT)
        await asyncio.sleep(3)
        answer = await sender.ask(Question())

    assert (answer.capacity.evidence, answer.probe_bytes) == ("burst", 0)
    assert answer.capacity.bytes_s == pytest.approx(10 * MBIT, rel=0.2)
    assert sum(end for _, end in sender.ams.cluster.offsets(topics.FORECASTS)) == 1


@pytest.mark.long
async def test_questions_at_once_share_a_probe_and_a_small_transfer_needs_none():
    async with Sender().linked(4) as sender:
        await sender.ask(Question(transfer_bytes=100_000))
        assert sender.status.probes == 0

        await asyncio.gather(*(sender.ask() for _ in range(20)))

        assert sender.status.probes == 1


async def test_a_probe_keeps_to_the_rate_limit():
    async with Sender().linked(40) as sender:
        sender.links.keep_to(Shape(4 * MBIT))
        answer = await sender.ask()

    assert answer.probe_bytes <= 4 * MBIT * answer.probe_s
    assert answer.capacity.bytes_s == pytest.approx(4 * MBIT, rel=0.1)
    assert sender.shown()["sample_count"] == 0, "a limit can be lifted, so it is not learnt"


async def test_a_spent_budget_leaves_a_lower_bound():
    async with Sender(daily_mib=1).linked(80) as sender:
        short = await sender.ask()
        await asyncio.sleep(1)
        refused = await sender.ask()

    assert short.capacity.is_lower_bound
    assert MBIT < short.capacity.bytes_s < 80 * MBIT
    assert "link.probe_mib_per_day" in refused.obstacle
    assert sender.status.probe_bytes == MIB


@pytest.mark.long
async def test_nothing_is_sent_without_a_budget():
    sender = Sender(0)
    async with sender.linked(40):
        answer = await sender.ask()

    assert "probes are off" in answer.obstacle
    assert (sender.status.probes, sender.status.sessions) == (0, 1)


async def test_a_cut_during_a_probe_is_no_measurement_and_its_bytes_count(loopback):
    async with Sender().linked(10) as sender:
        asyncio.get_running_loop().call_later(1.2, loopback.cut)
        answer = await sender.ask()
        await asyncio.sleep(30)
        assert sender.shown()["knowledge"] == "unknown"
        loopback.heal()
        left_bytes = await sender.capacities.budget_left_bytes("iad")

    assert "the probe failed" in answer.obstacle
    assert sender.shown()["sample_count"] == 0
    assert 1_024 * MIB - left_bytes == answer.probe_bytes > 0


async def test_the_budget_holds_for_all_nodes_and_restarts_until_the_next_day():
    log = MemoryLog(Cluster())

    def reserve(node):
        return ProbeBudget(SettingsView(log), "iad", lambda: node).reserve(200 * MIB)

    allowed = await asyncio.gather(*map(reserve, ["ams-1", "ams-2", "ams-3"]))
    allowed += [await reserve("ams-1") for _ in range(3)]
    assert sum(allowed) == 200 * MIB

    await asyncio.sleep(2 * 86_400)
    assert await reserve("ams-1") == 128 * MIB


@pytest.mark.long
async def test_an_operator_probes_over_http():
    async with Sender().linked(4) as sender:
        _, answer = await sender.ams.node.post("/links/probe", {"peer": "iad"})

    assert (answer["knowledge"], answer["obstacle"]) == ("measured", "")
    assert answer["mbit_s"] == pytest.approx(4, rel=0.1)
    assert answer["budget_left_bytes"] + answer["probe_bytes"] == 1_024 * MIB


@pytest.mark.long
@pytest.mark.parametrize(("daily_mib", "transfer_s"), [(8, 20), (0, None)])
async def test_a_dry_run_gives_a_time_only_from_a_measurement(tmp_path, daily_mib, transfer_s):
    sender = Sender(daily_mib)
    for region in ("ams", "iad"):
        (tmp_path / region).mkdir()
        sender[region].configure(move={"folder": tmp_path / region})
    with (tmp_path / "ams/disk").open("wb") as image:
        image.truncate(80 * MBIT)
    async with sender.linked(4):
        mover = sender.ams.node.module("move").mover
        move = mover.start(MoveOrder("disk", "iad"), MoveOptions(dry_run=True))
        await until(lambda: move.state == "done", 30, "the dry run")

    assert move.transfer_s == (transfer_s and pytest.approx(transfer_s, rel=0.1))
    assert bool(move.warnings) == (transfer_s is None)


async def test_a_move_and_a_probe_leave_the_saved_share_alone(tmp_path):
    sender = Sender()
    for region in ("ams", "iad"):
        (tmp_path / region).mkdir()
        sender[region].configure(move={"folder": tmp_path / region})
    (tmp_path / "ams/disk").write_bytes(sender.dice.randbytes(MIB))
    async with sender.linked(10):
        status = sender.status
        await sender.ams.open_log().append(topics.STATE, 0, [NewRecord(None, b"x" * 50_000)])
        await sender.write(500)
        await sender.ask()
        move = sender.ams.node.module("move").mover.start(MoveOrder("disk", "iad"), MoveOptions())
        await until(lambda: move.state == "done", 60, "the move")

    assert min(status.wire_bytes, status.probe_bytes) > MIB
    assert status.saved_share > 0.9
    assert status.encoded_bytes < status.payload_wire_bytes


def busy_machine():
    return patch("transport.aio.cpu_watch.waited_ns", lambda: time.monotonic_ns() * 0.7)


@contextlib.contextmanager
def long_pauses():
    with (
        patch("transport.amst.probe.Probe._unfed_share", return_value=0.5),
        patch("streams.links.control._QUEUED_S", 60),
    ):
        yield


@pytest.mark.long_except("probe")
@pytest.mark.parametrize("size_bytes", [0, 6_000_000], ids=["probe", "saturation"])
async def test_a_busy_machine_still_measures_a_narrow_link(size_bytes):
    async with Sender().linked(4) as sender:
        with busy_machine():
            await (sender.write(size_bytes) if size_bytes else sender.ask())
        assert sender.shown()["knowledge"] == "measured"


async def test_moves_and_placement_reckon_with_what_a_starved_node_got_through(tmp_path):
    sender = Sender()
    for region in ("ams", "iad"):
        (tmp_path / region).mkdir()
        sender[region].configure(move={"folder": tmp_path / region})
    with (tmp_path / "ams/disk").open("wb") as image:
        image.truncate(80 * MBIT)
    async with sender.linked(4):
        mover = sender.ams.node.module("move").mover
        with busy_machine(), long_pauses():
            move = mover.start(MoveOrder("disk", "iad"), MoveOptions(dry_run=True))
            await until(lambda: move.state == "done", 30, "the dry run")
        rates = link_rates([], {("ams", "iad"): sender.capacities.capacity("iad")}, 0)

    assert move.transfer_s == pytest.approx(20, rel=0.1)
    assert "lacked CPU" in move.warnings[0]
    assert rates.rows[0] == ("ams", "iad", pytest.approx(4 * MBIT, rel=0.1))
    assert rates.measured == []


async def test_the_demo_accepts_the_lower_bound_of_a_starved_node():
    async with Sender().linked(4) as sender:
        with busy_machine(), long_pauses():
            await sender.write(6_000_000)
            await asyncio.sleep(2)
        answer = sender.forecasts.to_json(sender.capacities.known())
    ends = (SimpleNamespace(name=name, url="") for name in ("ams", "iad"))
    with patch.object(stages, "get_json", return_value=answer):
        forecast = await stages._read_forecast(*ends, 4)

    assert forecast_failure(forecast) is None
    assert forecast.lacked_cpu


@pytest.mark.long
@pytest.mark.parametrize(
    ("evidence", "size_bytes"), [("probe", 0), ("burst", 700_000), ("saturation", 6_000_000)]
)
async def test_a_node_that_lacks_cpu_reports_a_lower_bound(evidence, size_bytes):
    async def shown_after_load():
        answer = await (sender.write(size_bytes) if size_bytes else sender.ask())
        await asyncio.sleep(0.5)
        return answer, sender.shown()

    async with Sender().linked(4) as sender:
        with busy_machine(), long_pauses():
            answer, starved = await shown_after_load()
        assert (starved["knowledge"], starved["sample_count"]) == ("lower_bound", 0)
        assert sender.status.to_json()["capacity_is_lower_bound"]
        assert sender.status.control.expected_bytes_s is None
        assert size_bytes or "lacked CPU" in answer.obstacle
        await asyncio.sleep(5)
        _, relieved = await shown_after_load()

    assert relieved["knowledge"] == "measured"
    assert relieved["evidence"] == evidence


@pytest.mark.long_except("0.5-1")
@pytest.mark.parametrize(("at_s", "for_s"), [(0.7, 1.5), (0.5, 1), (1.2, 0.5)])
async def test_a_stall_during_a_probe_is_no_measurement(loopback, at_s, for_s):
    async with Sender().linked(10) as sender:
        asyncio.get_running_loop().call_later(at_s, loopback.cut)
        asyncio.get_running_loop().call_later(at_s + for_s, loopback.heal)
        first = await sender.ask()
        second = await sender.ask(Question())

    assert first.capacity.is_lower_bound
    assert first.obstacle == second.obstacle != ""


@pytest.mark.long
@pytest.mark.parametrize("after_s", [0, 0.3, 1.2])
async def test_other_traffic_does_not_inflate_a_probe(after_s):
    async with Sender().linked(10) as sender:
        asking = sender.ask()
        await asyncio.sleep(after_s)
        await sender.write(1_200_000)

        assert (await asking).capacity.bytes_s < 11.5 * MBIT
