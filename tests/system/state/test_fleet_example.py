"""The Go fleet example on three real regions; east has two nodes and the schedulers."""

import contextlib
import subprocess

import pytest
from dwcp_client import Client

from tests.harness.asking import WAIT_S, eventually
from tests.harness.regions import Regions, running
from tests.harness.repository import ROOT
from tests.harness.waiting import until

HOSTS = {"h1": "east", "h2": "west", "h3": "south", "h4": "west"}
PLACED = {"a": "h1", "b": "h2", "c": "h3", "d": "h4", "e": "h4"}
ROUNDS_PER_TTL = 6


class Fleet(contextlib.ExitStack):
    def __init__(self, folder, cluster):
        super().__init__()
        self.cluster, self.processes = cluster, {}
        self._program, self._log = folder / "fleet", folder / "fleet.log"
        command = ["go", "build", "-o", self._program, "./examples/fleet"]
        subprocess.run(command, cwd=ROOT / "clients" / "go", check=True)

    def urls(self, region):
        return ",".join(node.url for node in self.cluster.regions[region].nodes)

    def start(self, region, role, name, *more):
        command = [self._program, "-url", self.urls(region), "-ttl", "8s", role, name, *more]
        with self._log.open("a") as log:
            process = self.enter_context(subprocess.Popen(command, stderr=log))
        self.callback(process.kill)
        self.processes[name] = process
        return process

    def log(self):
        return self._log.read_text()

    async def documents(self, region, kind):
        async with Client(self.urls(region), timeout_s=WAIT_S) as dwcp:
            entities = dwcp.query(type=kind)
            return {e.entity.partition("/")[2]: e.document async for e in entities}

    async def until_hosts(self, names):
        async def are_alive():
            return sorted(await self.documents("east", "host")) == names

        await eventually(are_alive, f"the hosts {names}")


@pytest.fixture
def fleet(tmp_path):
    state = {"partition_count": 2}
    names = ("east", "west", "south")
    cluster = Regions(tmp_path, names, node_count=2, node_config={"state": state})
    for name in names[1:]:
        del cluster.regions[name].nodes[1]
    with running(cluster), Fleet(tmp_path, cluster) as fleet:
        yield fleet
        print(fleet.log())  # noqa: T201 - shown after a failure


@pytest.mark.long("test_service_calls.py and simulation/network/test_lifetimes.py")
async def test_only_a_dead_host_loses_its_vms_through_a_cut_and_a_killed_node(fleet):
    for host, region in HOSTS.items():
        fleet.start(region, "host", host)
    for vm, host in PLACED.items():
        assert fleet.start("east", "create", vm, host).wait() == 0
    assert fleet.start("east", "create", "a", "h2").wait() == 1
    await fleet.until_hosts(list(HOSTS))
    for name in ("s1", "s2"):
        fleet.start("east", "scheduler", name)
    await until(lambda: " leads" in fleet.log(), WAIT_S, "a leader")

    fleet.cluster.cut("south")
    await until(  # for longer than the scheduler waits before it reassigns
        lambda: fleet.log().count("h3 is silent") > ROUNDS_PER_TTL + 1 or "moved" in fleet.log(),
        WAIT_S,
        "the scheduler to doubt h3",
    )
    assert "h3" not in await fleet.documents("east", "host")
    assert "moved" not in fleet.log()
    fleet.cluster.heal("south")
    await fleet.until_hosts(list(HOSTS))

    async with Client(fleet.urls("east")) as dwcp:
        await eventually(lambda: dwcp.keys.leader("scheduler"), "a leader")
        fleet.processes[(await dwcp.keys.leader("scheduler")).holder].kill()
    fleet.cluster.regions["east"].nodes[0].kill()  # the one that all clients ask first
    fleet.processes["h4"].kill()

    async def is_reassigned():
        east, west, south = [await fleet.documents(name, "vm") for name in fleet.cluster.regions]
        return east == west == south and all(vm["host"] != "h4" for vm in east.values())

    await eventually(is_reassigned, "h4's VMs to move")
    await fleet.until_hosts(["h1", "h2", "h3"])
    vms = await fleet.documents("east", "vm")
    assert {name: vm["moves"] for name, vm in vms.items() if "moves" in vm} == {"d": 1, "e": 1}
    assert [vms[name]["host"] for name in "abc"] == ["h1", "h2", "h3"]
