"""Runs several nodes of one region on this machine, and restarts those that exit."""

import asyncio
import time
from collections.abc import Sequence
from dataclasses import dataclass
from typing import Final
from urllib.parse import urlsplit

import structlog

from connectors.embedded.guard import guarded
from connectors.timing import first_of, wait_for_event
from dwcp.config.region import RegionConfig
from schemas.addresses import join_address, split_address
from schemas.errors import ConfigError

log = structlog.get_logger(__name__)

RESTART_DELAYS_S: Final = (1.0, 2.0, 5.0, 10.0)  # by early exits in a row; one more is fatal
STABLE_S: Final = 60.0  # a worker that ran this long did not exit early
STOP_TIMEOUT_S: Final = 50.0  # the chart and the systemd unit allow a minute
_PORT_MAX: Final = 65_535


def worker_config(config: RegionConfig, index: int) -> RegionConfig:
    """Return the settings of one worker. Worker 0 is the node that the file describes.

    Raises:
        ConfigError: A port cannot be derived.
    """
    if index == 0:
        return config
    link = config.link
    if config.is_linked:
        listen = _shifted_address("link.listen", link.listen, index)
        link = link.model_copy(update={"listen": listen})
    web = {
        "port": _shifted("web.port", config.web.port, index),
        "advertise": config.web.advertise and _shifted_url(config.web.advertise, index),
    }
    return config.model_copy(
        update={
            "node": f"{config.node_name}-w{index}",
            "data_dir": config.data_dir / f"worker-{index}",
            "link": link,
            "web": config.web.model_copy(update=web),
        }
    )


def check_workers(config: RegionConfig, count: int) -> None:
    """Raise `ConfigError` if this many workers cannot share the configuration."""
    if config.kafka.bootstrap is None:
        remedy = "workers share one Kafka: name its bootstrap servers (`dwcp kafka up` starts one)"
        raise ConfigError("kafka.bootstrap", None, remedy)
    exclusive = {
        "consensus.local.listen": config.consensus.local.listen,
        "move.folder": config.move.folder,
    }
    for field, value in exclusive.items():
        if value is not None:
            remedy = "workers cannot share it: start each node with a file of its own"
            raise ConfigError(field, str(value), remedy)
    _, link_port = split_address(config.link.listen)
    if config.is_linked and abs(link_port - config.web.port) < count:
        remedy = f"workers use consecutive ports: keep it at least {count} away from link.listen"
        raise ConfigError("web.port", config.web.port, remedy)
    worker_config(config, count - 1)


def _shifted(field: str, port: int, index: int) -> int:
    if port + index > _PORT_MAX:
        remedy = f"workers use consecutive ports: give at most {_PORT_MAX - index}"
        raise ConfigError(field, port, remedy)
    return port + index


def _shifted_address(field: str, address: str, index: int) -> str:
    host, port = split_address(address)
    return join_address(host, _shifted(field, port, index))


def _shifted_url(url: str, index: int) -> str:
    parts = urlsplit(url)
    try:
        return parts._replace(
            netloc=_shifted_address("web.advertise", parts.netloc, index)
        ).geturl()
    except ValueError as error:
        remedy = "workers use consecutive ports: name the first"
        raise ConfigError("web.advertise", url, remedy) from error


@dataclass(slots=True)
class Worker:
    """One supervised process.

    Attributes:
        fatal_exit_code: Set once it has exited early too often to be started again.
    """

    node: str
    command: Sequence[str]
    restarts: int = 0
    fatal_exit_code: int | None = None


async def supervise(workers: Sequence[Worker], stop: asyncio.Event) -> None:
    """Run the workers until `stop` is set.

    If one cannot stay up, all stop: a service manager then sees the failure.
    """
    async with asyncio.TaskGroup() as tasks:
        for worker in workers:
            tasks.create_task(_keep_running(worker, stop))


async def _keep_running(worker: Worker, stop: asyncio.Event) -> None:
    early_exits = 0
    while True:
        started_s = time.monotonic()
        exit_code = await _run_once(worker.command, stop)
        if stop.is_set():
            return
        log.error("worker.exited", node=worker.node, exit_code=exit_code)
        if time.monotonic() - started_s >= STABLE_S:
            early_exits = 0
        if early_exits == len(RESTART_DELAYS_S):
            worker.fatal_exit_code = exit_code
            stop.set()
            return
        if await wait_for_event(stop, RESTART_DELAYS_S[early_exits]):
            return
        early_exits += 1
        worker.restarts += 1


async def _run_once(command: Sequence[str], stop: asyncio.Event) -> int:
    # The guard stops the worker when its stdin closes, so also when the supervisor is killed.
    process = await asyncio.create_subprocess_exec(
        *guarded(command, "--stop-timeout-s", str(STOP_TIMEOUT_S)),
        stdin=asyncio.subprocess.PIPE,
        start_new_session=True,
    )
    assert process.stdin is not None, "it is a pipe"
    try:
        await first_of(process.wait(), stop.wait())
    finally:
        process.stdin.close()
    return await process.wait()
