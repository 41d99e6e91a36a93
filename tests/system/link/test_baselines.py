"""Baselines travel to the peer, and a new link begins where the old one ended."""

import contextlib
import json

import pytest
from click.testing import CliRunner

from connectors.log import NewRecord
from dwcp.cli import main
from schemas.registry import decode_event
from streams import topics
from streams.links.io.baselines import Baselines
from streams.security.io.lease import Lease
from streams.security.residency import Residency
from tests.harness.baselines import LIMITS, BaselineRegion
from tests.harness.links import WAIT_S
from tests.harness.waiting import until


@contextlib.asynccontextmanager
async def pair():
    ams, iad = await BaselineRegion("ams").start(), await BaselineRegion("iad").start()
    async with iad.listening():
        yield ams, iad


async def test_a_new_link_begins_with_what_the_peer_has_taken() -> None:
    async with pair() as (ams, iad):
        await ams.change_all(1)
        async with ams.shipping_to(iad) as status:
            await until(lambda: iad.arrived_from(ams), WAIT_S, "the first documents")
            made = await ams.baselines.make()
            await until(lambda: ams.senders[0].links.taken != 0, WAIT_S, "the baseline")
        cold_bytes = status.encoded_bytes
        await ams.change_all(2)
        async with ams.shipping_to(iad) as status:
            await until(lambda: iad.arrived_from(ams), WAIT_S, "the second documents")

        warm_bytes = status.encoded_bytes - cold_bytes
        flow = status.flows[topics.STATE]
        assert made["baseline"]
        assert flow.baseline_units == 1
        assert flow.nacks == 0
        assert warm_bytes * 4 < cold_bytes
        names = {one["name"] for one in iad.baselines.to_json()["held"]}
        assert made["baseline"] in names
        # It stands in both topics, for restarts.
        for node in (ams, iad):
            stored = [
                decode_event(record.value)[1]["region"]
                for record in node.stored(topics.BASELINES, 0)
                if record.value
            ]
            assert stored == ["ams"]


async def test_a_peer_that_lost_everything_is_served_without() -> None:
    async with pair() as (ams, iad):
        await ams.change_all(1)
        async with ams.shipping_to(iad) as status:
            await ams.baselines.make()
            await until(lambda: ams.senders[0].links.taken != 0, WAIT_S, "the baseline")
            await until(lambda: iad.arrived_from(ams), WAIT_S, "the first documents")
        for one in iad.baselines.to_json()["held"]:
            iad.baselines.directory.forget(int(one["name"], 16))
        await ams.change_all(2)
        async with ams.shipping_to(iad) as status:
            await until(lambda: iad.arrived_from(ams), WAIT_S, "the second documents")

        assert ams.baselines.baseline(ams.senders[0]) == b"", "no later session is refused"
        assert status.flows[topics.STATE].nacks == 1
        assert status.rewinds == 1


async def test_a_restart_knows_what_stands_in_the_topic() -> None:
    ams = await BaselineRegion("ams").start()
    await ams.change_all(1)
    made = await ams.baselines.make()
    await ams.change_all(2)
    await ams.baselines.make()
    held = ams.baselines.to_json()["held"]
    again = Baselines(
        "ams", "ams-1", ams.log, [], LIMITS, Residency(), Lease.within_process(), dict
    )

    ams.load(again)

    assert [one["name"] for one in again.to_json()["held"]] == [one["name"] for one in held]
    assert made["baseline"] in {one["name"] for one in held}


async def test_garbage_in_the_topic_is_named_and_skipped() -> None:
    ams = await BaselineRegion("ams").start()
    await ams.log.append(topics.BASELINES, 0, [NewRecord(b"x" * 8, b"rubbish")])
    again = Baselines(
        "ams", "ams-1", ams.log, [], LIMITS, Residency(), Lease.within_process(), dict
    )
    ams.load(again)

    assert again.to_json()["held"] == []
    assert json.dumps(again.to_json())


@pytest.mark.parametrize(
    ("text", "expected"),
    [("dwcp: {baseline_interval: 5m}", True), ("baselines: {interval_s: 300}", False)],
)
def test_a_worker_follows_a_shown_file_that_a_variable_names(text, expected, tmp_path, monkeypatch):
    path = tmp_path / "eu.yaml"
    path.write_text(f"region: eu\n{text}")
    path.write_text(CliRunner().invoke(main, ["config", "show", str(path)]).stdout)
    started = []

    async def start_node(config):
        started.append(config)

    monkeypatch.setattr("dwcp.cli.start._node_until_signal", start_node)
    monkeypatch.setattr("dwcp.cli.start.start_logs", lambda **_: None)
    variables = {"DWCP_START_CONFIG": str(path), "DWCP_START_BOOTSTRAP": "127.0.0.1:19092"}

    CliRunner().invoke(main, ["start", "--worker-index=1"], env=variables)

    (worker,) = started
    assert (worker.node, worker.kafka.bootstrap) == ("eu-1-w1", "127.0.0.1:19092")
    assert worker.has_automatic_baselines == expected
