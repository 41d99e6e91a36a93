"""Linked regions on this machine that go on when the command that started them has ended.

`python -m dwcp.local FOLDER TOPOLOGY REGION...` is the process in the background: it runs a Kafka
and a node for each region, and writes `FOLDER/regions.json` once all are ready. With
`--temporary` before the folder, it ends with its standard input and deletes the folder.
"""

import asyncio
import contextlib
import json
import select
import shutil
import signal
import subprocess
import sys
import time
from collections.abc import Callable, Sequence
from dataclasses import asdict, dataclass, replace
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final
from urllib.parse import urlsplit

import psutil

from connectors.embedded.folder import BrokerFolder
from connectors.embedded.host import claiming_ports, data_folder
from connectors.private_files import make_private_folder
from dwcp.client.http import STATUS_S, get_json
from dwcp.demo.registries import Registries
from dwcp.topology import MESH
from schemas.addresses import split_address
from schemas.errors import ConfigError, DwcpError, NodeError, PortInUseError

if TYPE_CHECKING:
    from dwcp.demo.cluster import ClusterSettings, DemoCluster

READY_S: Final = 180.0
STOP_S: Final = 60.0
KAFKA_PORT: Final = 19_092  # of the first region, if it is free; 9092 is that of `dwcp kafka up`
WEB_PORT: Final = 6066
REGISTRY_PORT: Final = 18_081
START_ATTEMPTS: Final = 3
POLL_S: Final = 0.2
_LAST_LINES: Final = 15
_REGISTRIES_FILE: Final = "registries.json"
_LOG_FILE: Final = "up.log"
_TEMPORARY: Final = "--temporary"


@dataclass(frozen=True, slots=True)
class Wanted:
    """The regions to start. `registries` are kept for later starts; None: as before."""

    regions: Sequence[str]
    topology: str = MESH
    registries: Registries | None = None


def local_folder() -> Path:
    """Return where the regions keep their data."""
    return data_folder() / "local"


def find_local(folder: Path) -> dict[str, Any] | None:
    """Return what runs in a folder, {"pid", "regions", "topology", "control"}, or None."""
    try:
        found: dict[str, Any] = json.loads((folder / "regions.json").read_text())
    except (OSError, ValueError):
        return None
    return found if _process(found["pid"], folder) is not None else None


def local_urls() -> dict[str, str]:
    """Return the web address of each region that `dwcp up` started, by name."""
    found = find_local(local_folder())
    return {} if found is None else {one["region"]: one["url"] for one in found["regions"]}


async def down_regions(regions: Sequence[dict[str, Any]], registries: Registries) -> list[str]:
    """Return which of the regions that `find_local` returns do not answer."""

    async def answers(one: dict[str, Any]) -> bool:
        addresses = [one["bootstrap"]]
        if one.get("registry") and registries.starts_one(one["region"]):
            addresses.append(urlsplit(one["registry"]).netloc)
        try:
            async with asyncio.timeout(STATUS_S):
                for address in addresses:
                    _, writer = await asyncio.open_connection(*split_address(address))
                    writer.close()
                return bool((await get_json(one["url"], "/status"))["is_ready"])
        except (OSError, NodeError):
            return False

    return [one["region"] for one in regions if not await answers(one)]


def local_registries(folder: Path) -> Registries:
    """Return the Schema Registries that were last chosen for a folder."""
    try:
        return Registries(**json.loads((folder / _REGISTRIES_FILE).read_text()))
    except FileNotFoundError:
        return Registries()
    except (ValueError, TypeError) as error:
        remedy = "this file is damaged: choose again with --registry or --no-registry"
        raise ConfigError("path", str(folder / _REGISTRIES_FILE), remedy) from error


def start_local(folder: Path, wanted: Wanted) -> dict[str, Any]:
    """Start regions in the background and wait until they are ready; see `find_local`.

    Raises:
        NodeError: They ended, or took too long, or others are being started; with the way out.
    """
    make_private_folder(folder)
    if _running(folder) is not None:
        raise NodeError("regions are being started here already: wait, or `dwcp down` first")
    process = spawn_local(folder, wanted)
    try:
        return wait_until_ready(process, folder)
    except BaseException:  # Ctrl-C, too
        process.terminate()
        process.wait()
        raise


def spawn_local(
    folder: Path, wanted: Wanted, *, is_temporary: bool = False
) -> subprocess.Popen[bytes]:
    """Store what is wanted in a folder, and start the background process."""
    (folder / "regions.json").unlink(missing_ok=True)
    if wanted.registries is not None:
        (folder / _REGISTRIES_FILE).write_text(json.dumps(asdict(wanted.registries)))
    command = [sys.executable, "-P", "-m", "dwcp.local", *([_TEMPORARY] if is_temporary else [])]
    with (folder / _LOG_FILE).open("wb") as log:
        process = subprocess.Popen(  # noqa: S603 - our own module
            [*command, str(folder), wanted.topology, *wanted.regions],
            stdin=subprocess.PIPE if is_temporary else subprocess.DEVNULL,
            stdout=log,
            stderr=subprocess.STDOUT,
            start_new_session=True,
        )
    (folder / "up.pid").write_text(str(process.pid))
    return process


def wait_until_ready(process: subprocess.Popen[bytes], folder: Path) -> dict[str, Any]:
    """Return `find_local` once the background process is ready; raises `NodeError`."""
    deadline_s = time.monotonic() + READY_S
    while (found := find_local(folder)) is None:
        if process.poll() is not None or time.monotonic() > deadline_s:
            raise NodeError(f"the regions did not start; {last_words(folder)}")
        time.sleep(POLL_S)
    return found


def last_words(folder: Path) -> str:
    """Quote the end of the background process's log."""
    path = folder / _LOG_FILE
    words = "\n".join(path.read_text(errors="replace").splitlines()[-_LAST_LINES:])
    return f"{path} ends with:\n{words}"


def _running(folder: Path) -> psutil.Process | None:
    """Return the process that runs regions in a folder, or is starting them."""
    try:
        return _process(int((folder / "up.pid").read_text()), folder)
    except (OSError, ValueError):
        return None


def stop_local(folder: Path) -> bool:
    """Stop what runs in a folder and keep its data; returns whether something ran.

    Raises:
        NodeError: It does not end.
    """
    process = _running(folder)
    if process is None:
        return False
    process.terminate()
    try:
        process.wait(STOP_S)
    except psutil.TimeoutExpired as error:
        raise NodeError(f"process {process.pid} has not ended after {STOP_S:g} s") from error
    (folder / "regions.json").unlink(missing_ok=True)
    return True


def delete_local(folder: Path) -> None:
    """Delete the data of stopped regions.

    Raises:
        NodeError: A broker still uses it, or the folder is a link.
        OSError: Some of it is left.
    """
    for path in folder.glob("*/kafka"):
        if BrokerFolder.at(path).is_in_use:
            raise NodeError(f"a broker still runs: `dwcp kafka down --data-dir {path}` first")
    if folder.is_symlink():
        raise NodeError(f"{folder} is a link: delete the data in {folder.resolve()} yourself")
    if folder.exists():
        shutil.rmtree(folder)


def _process(pid: int, folder: Path) -> psutil.Process | None:
    """Return our process, not another one that has its number by now."""
    try:
        process = psutil.Process(pid)
        is_alive = process.status() != psutil.STATUS_ZOMBIE
        is_ours = is_alive and {"dwcp.local", str(folder)} <= set(process.cmdline())
    except psutil.Error:
        return None
    return process if is_ours else None


async def start_cluster(settings: "ClusterSettings") -> "DemoCluster":
    """Start regions, again on other ports if a program takes one before it is bound."""
    from dwcp.demo.cluster import DemoCluster  # noqa: PLC0415 - not to look only

    attempts_left = START_ATTEMPTS
    while True:
        cluster = DemoCluster(settings)
        attempts_left -= 1
        try:
            await cluster.start()
        except BaseException as error:
            await cluster.stop()
            if not (attempts_left and isinstance(error, PortInUseError)):
                raise
        else:
            return cluster
        # Random ones, because another `dwcp up` would try the same next ports.
        settings = replace(settings, kafka_port=None, web_port=None, registry_port=None)


async def _run(folder: Path, topology: str, regions: Sequence[str], *, is_temporary: bool) -> None:
    from dwcp.demo.cluster import ClusterSettings  # noqa: PLC0415 - not to look only

    task = asyncio.current_task()
    assert task is not None, "it runs in one"

    def stop() -> None:
        if not task.cancelling():  # once: what is being stopped needs its time
            task.cancel()

    for number in (signal.SIGTERM, signal.SIGINT):
        asyncio.get_running_loop().add_signal_handler(number, stop)
    settings = ClusterSettings(
        regions,
        folder,
        topology=topology,
        gossip=True,
        registries=local_registries(folder),
        is_killable=True,
    )
    if is_temporary:
        _call_when_stdin_closes(stop)
    else:
        settings = replace(
            settings, kafka_port=KAFKA_PORT, web_port=WEB_PORT, registry_port=REGISTRY_PORT
        )
    with contextlib.suppress(asyncio.CancelledError):  # by `stop`, also while they start
        cluster = await start_cluster(settings)
        try:
            await cluster.wait_for_routes()
            ready = [
                {
                    "region": name,
                    "bootstrap": region.broker.bootstrap,
                    "url": region.url,
                    "config": str(region.nodes[0].config_path),
                    "registry": region.registry_url,
                }
                for name, region in cluster.regions.items()
            ]
            written = folder / "regions.json.new"
            found = {"pid": psutil.Process().pid, "regions": ready, "topology": topology}
            written.write_text(json.dumps(found | {"control": cluster.control_url}))
            written.replace(folder / "regions.json")
            await asyncio.Event().wait()
        finally:
            await cluster.stop()


def _call_when_stdin_closes(callback: Callable[[], None]) -> None:
    loop = asyncio.get_running_loop()

    def closed() -> None:  # nothing is ever written to it
        loop.remove_reader(sys.stdin)
        callback()

    loop.add_reader(sys.stdin, closed)


def _main(arguments: Sequence[str]) -> None:
    is_temporary = arguments[0] == _TEMPORARY
    folder, topology, *regions = arguments[1:] if is_temporary else arguments
    try:
        with claiming_ports():
            asyncio.run(_run(Path(folder), topology, regions, is_temporary=is_temporary))
    except DwcpError as failure:
        sys.exit(str(failure))
    finally:
        # While our starter holds the pipe, it wants to read our log, and then deletes the folder.
        if is_temporary and select.select([sys.stdin], [], [], 0)[0]:
            shutil.rmtree(folder, ignore_errors=True)


if __name__ == "__main__":
    _main(sys.argv[1:])
