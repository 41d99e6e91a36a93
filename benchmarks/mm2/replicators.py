"""The replicators that take turns: their settings, and how each is started and stopped."""

import contextlib
import os
import subprocess
import sys
from collections.abc import AsyncIterator, Mapping
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from benchmarks.mm2.programs import go_programs
from benchmarks.mm2.site import REQUEST_MAX_S, Row, Site, TurnError
from connectors.embedded.host import LOOPBACK, cache_folder, free_port
from connectors.embedded.jars import ensure_jars, read_pins
from connectors.embedded.java import find_java
from connectors.embedded.process import GuardedProcess
from connectors.embedded.settings import LOG_SETTINGS
from dwcp.demo.node import NodeProcess
from streams.topics import STATE as STATE_TOPIC

MM2: Final = "MM2"
MM2_QUICK: Final = "MM2, quick"  # for a short delay
MM2_EXACT: Final = "MM2, exactly once"
RUN: Final = "DWCP run"  # `dwcp mirror run` on the file of MM2
RUN_UNFENCED: Final = "DWCP run, no transactions"  # only in the wide run
RAW: Final = "DWCP raw"
WINDOW: Final = "DWCP window"
STATE: Final = "DWCP state"
FLOOR: Final = "floor"
NAMES: Final = (MM2, MM2_QUICK, MM2_EXACT, RUN, RAW, WINDOW, STATE, FLOOR)

MM2_VERSION: Final = "4.1.1"  # connect-mirror has no jar of our brokers' version
_ONE_FLOW: Final = {
    "clusters": "SOURCE, b",
    "plugin.discovery": "service_load",  # a start without a look into each jar
    "b.plugin.discovery": "service_load",
    "SOURCE->b.enabled": "true",
    "b->SOURCE.enabled": "false",
    "replication.factor": "1",
    "checkpoints.topic.replication.factor": "1",
    "offset-syncs.topic.replication.factor": "1",
    "offset.storage.replication.factor": "1",
    "status.storage.replication.factor": "1",
    "config.storage.replication.factor": "1",
    "sync.topic.acls.enabled": "false",
}
LOOPBACK_SETTINGS: Final = _ONE_FLOW | {
    "heartbeats.topic.replication.factor": "1",
    "b.producer.batch.size": str(512 << 10),
    "b.producer.linger.ms": "50",
}
WAN_SETTINGS: Final = _ONE_FLOW | {
    "emit.heartbeats.enabled": "false",
    "tasks.max": "4",
    "SOURCE.consumer.receive.buffer.bytes": "-1",
    "SOURCE.consumer.fetch.min.bytes": str(1 << 20),
    "SOURCE.consumer.fetch.max.wait.ms": "100",
    "SOURCE.consumer.max.partition.fetch.bytes": str(8 << 20),
    "SOURCE.consumer.max.poll.records": "5000",
    "b.producer.send.buffer.bytes": "-1",
    "b.producer.batch.size": str(512 << 10),
    "b.producer.linger.ms": "50",
    "b.producer.buffer.memory": str(128 << 20),
    "b.producer.max.request.size": str(8 << 20),
    "b.producer.compression.type": "zstd",
    "b.offset.flush.interval.ms": "10000",
    # Without these two, answers outlive their requests on a lossy path, and nothing arrives.
    "SOURCE.consumer.fetch.max.bytes": str(4 << 20),
    "SOURCE.consumer.request.timeout.ms": "120000",
}
CODEC: Final = "b.producer.compression.type"
_MM2_VARIANTS: Final[Mapping[str, dict[str, str]]] = {
    MM2: {},
    MM2_QUICK: {"SOURCE.consumer.fetch.min.bytes": "1", "b.producer.linger.ms": "0"},
    MM2_EXACT: {
        "b.exactly.once.source.support": "enabled",
        "dedicated.mode.enable.internal.rest": "true",
        "SOURCE.consumer.isolation.level": "read_committed",
    },
}


@dataclass(frozen=True, slots=True)
class Job:
    """What a replicator is to copy.

    Attributes:
        region: Its name for the source. Each turn has another, so all that it stores is new.
        topics: A name, in which `*` stands for any text.
        settings: MirrorMaker's; `dwcp mirror run` gets the same file, and the floor its codec.
        folder: A new one, for its files and logs.
    """

    region: str
    topics: str
    settings: Mapping[str, str]
    folder: Path

    @property
    def expression(self) -> str:
        """The topics, as a regular expression."""
        return self.topics.replace("*", ".*")

    def copy_of(self, topic: str) -> str:
        """Return the name of a mirror topic."""
        return f"{self.region}.{topic}"


@dataclass(frozen=True, slots=True)
class Replicator:
    """One at work."""

    processes: list[GuardedProcess]

    @property
    def pids(self) -> list[int]:
        """Of its processes."""
        return [process.pid for process in self.processes]

    def check(self) -> None:
        """Raise `TurnError` if a process has ended."""
        for process in self.processes:
            if process.exit_code is not None:
                raise TurnError(f"it ended with exit code {process.exit_code}")


@contextlib.asynccontextmanager
async def running(site: Site, name: str, job: Job) -> AsyncIterator[Replicator]:
    """Run a replicator during the block; all but the source's node are in region `b`."""
    job.folder.mkdir(parents=True)
    async with contextlib.AsyncExitStack() as stack:
        if name.startswith("DWCP"):  # the next turn gives these Kafkas other region names
            stack.callback(_delete_own_topics, site)
        if name in (RAW, WINDOW, STATE):
            yield Replicator(await _start_nodes(site, name, job, stack))
            return
        with site.inside("b"):
            process = await _start_process(site, name, job)
        stack.push_async_callback(process.stop)
        if name != RUN:  # DWCP must leave no open transaction in the topics that its turns share
            stack.callback(process.kill)
        yield Replicator([process])


def _delete_own_topics(site: Site) -> None:
    for side, admin in site.admins.items():
        topics = admin.list_topics(timeout=REQUEST_MAX_S).topics
        if own_topics := [topic for topic in topics if topic.startswith("dwcp.")]:
            site.delete(side, own_topics)


async def _start_process(site: Site, name: str, job: Job) -> GuardedProcess:
    if name == FLOOR:
        command = [str(go_programs() / "floor"), site.source_from_b, site.target.bootstrap]
        command += [f"^{job.expression}$", job.copy_of(""), job.settings[CODEC]]
        with (job.folder / "floor.log").open("wb") as log:
            return await GuardedProcess.start(command, stderr=log)
    variant = _MM2_VARIANTS.get(name, {})
    if name == MM2_EXACT:
        variant = variant | {"listeners": f"http://{LOOPBACK}:{free_port()}"}
    write_properties(site, job, variant)
    if name == RUN:
        return await start_mirror_run(job.folder, f"--region=b=b-{job.region}")
    return await start_mm2(job.folder, "--clusters", "b")


def write_properties(site: Site, job: Job, variant: Mapping[str, str]) -> None:
    """Write the job's `mm2.properties`, with further settings."""
    settings = {
        **job.settings,
        **variant,
        "SOURCE->b.topics": job.expression,
        "SOURCE.bootstrap.servers": site.source_from_b,
        "b.bootstrap.servers": site.target_for_replicator,
        "replication.factor": str(site.replication_factor),
    }
    text = "".join(f"{key}={value}\n" for key, value in settings.items())
    (job.folder / "mm2.properties").write_text(text.replace("SOURCE", job.region))


async def _start_nodes(
    site: Site, name: str, job: Job, stack: contextlib.AsyncExitStack
) -> list[GuardedProcess]:
    a, b = (NodeProcess(side, job.folder / side, host=host) for side, host in site.hosts.items())
    stack.push_async_callback(a.stop)
    stack.push_async_callback(b.stop)
    mirror: Row = {} if name == STATE else {"encoding": name.removeprefix("DWCP ")}
    topics = [] if job.topics == STATE_TOPIC else [{"from": job.region, "topic": job.topics}]
    with site.inside("a"):
        config = node_config(job.region, site.source.bootstrap, {f"b-{job.region}": b})
        if site.proxies:  # the source's node dials the link that carries its records
            port = await site.proxy("link", int(b.link_address.rpartition(":")[2]))
            config["peers"] = {f"b-{job.region}": f"{LOOPBACK}:{port}"}
        await a.start(config | {"mirror": mirror})
    with site.inside("b"):
        config = node_config(f"b-{job.region}", site.target_for_replicator, {job.region: a})
        await b.start(config | {"mirror": mirror | {"topics": topics}})
    return [a.process, b.process]


def node_config(region: str, bootstrap: str, peers: Mapping[str, NodeProcess]) -> Row:
    """Return the settings of a node with a plain link."""
    return {
        "region": region,
        "kafka": {"bootstrap": bootstrap},
        "link": {"plain": True},
        "peers": {name: node.link_address for name, node in peers.items()},
    }


async def start_mirror_run(folder: Path, *options: str) -> GuardedProcess:
    """Start `dwcp mirror run` on the folder's `mm2.properties`."""
    command = [sys.executable, "-m", "dwcp", "mirror", "run", "mm2.properties", *options]
    with (folder / "dwcp.log").open("wb") as log:
        return await GuardedProcess.start(
            [*command, f"--port={free_port()}"], cwd=folder, stderr=log
        )


async def start_mm2(folder: Path, *options: str) -> GuardedProcess:
    """Start MirrorMaker 2 with the memory and the collector that Kafka's own script gives it.

    Args:
        folder: Where `mm2.properties` is.
        options: More words of the command.
    """
    (folder / "log4j2.properties").write_text(LOG_SETTINGS)
    (folder / "logs").mkdir()
    java = find_java()
    command = [str(java.executable), *java.quiet_flags, "-Xms256M", "-Xmx2G"]
    command += ["-XX:+UseG1GC", "-XX:MaxGCPauseMillis=20", "-XX:InitiatingHeapOccupancyPercent=35"]
    command += ["-Dlog4j2.configurationFile=log4j2.properties", "-cp"]
    command += [os.pathsep.join(map(str, mm2_jars()))]
    command += ["org.apache.kafka.connect.mirror.MirrorMaker", "mm2.properties", *options]
    with (folder / "mm2.log").open("wb") as log:
        return await GuardedProcess.start(command, cwd=folder, stdout=log, stderr=subprocess.STDOUT)


def mm2_jars() -> list[Path]:
    """Return the jars that MirrorMaker 2 needs, in the user's cache."""
    pins = read_pins((Path(__file__).parents[1] / "mm2.lock").read_text("ascii"))
    return ensure_jars(cache_folder() / f"mm2-{MM2_VERSION}", pins=pins)
