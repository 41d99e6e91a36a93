"""`dwcp start --workers`: derived settings, and supervision."""

import asyncio
import json
import sys

import aiohttp
import psutil
import pytest

from dwcp.config.region import parse_config
from dwcp.node import workers
from dwcp.node.workers import Worker, check_workers, supervise, worker_config
from schemas.errors import ConfigError
from tests.harness.asking import eventually
from tests.harness.kafka import free_port
from tests.harness.regions import new_broker, running
from tests.harness.waiting import is_gone, until

SETTINGS = {
    "region": "eu",
    "kafka": {"bootstrap": "127.0.0.1:9092"},
    "link": {"plain": True, "listen": "127.0.0.1:7400"},
    "web": {"port": 6066, "advertise": "http://127.0.0.1:8000"},
}


def test_each_worker_has_its_own_name_ports_and_folder():
    config = parse_config(SETTINGS)

    third = worker_config(config, 2)

    assert worker_config(config, 0) == config
    assert (third.node_name, third.link.listen) == ("eu-1-w2", "127.0.0.1:7402")
    assert (third.web.port, third.web_url) == (6068, "http://127.0.0.1:8002")
    assert third.data_dir == config.data_dir / "worker-2"


def test_workers_of_an_unlinked_region_open_no_link_port():
    assert not worker_config(parse_config({"region": "eu"}), 1).is_linked


@pytest.mark.parametrize(
    ("change", "field"),
    [
        ({"kafka": {}}, "kafka.bootstrap"),
        ({"web": {"port": 7402}}, "web.port"),
        ({"web": {"port": 65_534}}, "web.port"),
        ({"web": {"advertise": "http://127.0.0.1"}}, "web.advertise"),
        ({"move": {"folder": "images"}}, "move.folder"),
    ],
)
def test_settings_that_workers_cannot_share_are_refused(change, field):
    config = parse_config(SETTINGS | change)

    with pytest.raises(ConfigError, match=field):
        check_workers(config, 3)


async def test_a_worker_that_keeps_exiting_stops_the_others(monkeypatch):
    monkeypatch.setattr(workers, "RESTART_DELAYS_S", (0.01, 0.01))
    failing = Worker("a", [sys.executable, "-S", "-c", "raise SystemExit(3)"])
    healthy = Worker("b", [sys.executable, "-S", "-c", "import signal; signal.pause()"])

    await supervise([failing, healthy], asyncio.Event())

    assert (failing.restarts, failing.fatal_exit_code) == (2, 3)
    assert (healthy.restarts, healthy.fatal_exit_code) == (0, None)


async def holds_half(port):
    async with aiohttp.request("GET", f"http://127.0.0.1:{port}/status") as response:
        return response.ok and len((await response.json())["ownership"]["holds"]) == 2


@pytest.mark.long("the workers in mirror/test_mirror_run.py")
async def test_workers_share_partitions_restart_and_end_with_their_supervisor(tmp_path):
    port = free_port()
    while free_port(port + 1) != port + 1:
        port = free_port()
    (tmp_path / "eu.yaml").write_text(json.dumps({"region": "eu", "web": {"port": port}}))
    with running(new_broker(tmp_path / "kafka")) as broker:
        options = ("--config=eu.yaml", f"--bootstrap={broker.bootstrap}", "--workers=2")
        log = (tmp_path / "workers.log").open("wb")
        supervisor = await asyncio.create_subprocess_exec(
            sys.executable, "-m", "dwcp", "start", *options, cwd=tmp_path, stderr=log
        )
        try:
            await eventually(
                lambda: holds_half(port + 1), "the second worker's share", aiohttp.ClientError
            )
            guards = psutil.Process(supervisor.pid).children()
            (victim,) = next(g for g in guards if "--worker-index=1" in g.cmdline()).children()
            victim.kill()
            await until(lambda: is_gone(victim.pid), 60, "its end")
            await eventually(lambda: holds_half(port + 1), "its restart", aiohttp.ClientError)
            pids = [child.pid for child in psutil.Process(supervisor.pid).children(recursive=True)]
        finally:
            supervisor.kill()
            await supervisor.wait()
            log.close()
        await until(lambda: all(map(is_gone, pids)), 60, "the end of all workers")
    lines = (tmp_path / "workers.log").read_text().splitlines()
    assert any(f"pid={victim.pid} worker=1" in line for line in lines)
    assert {line.split()[-1] for line in lines if "] joined" in line} == {"worker=0", "worker=1"}
