"""Runs a translated configuration: one node for each target cluster, all in this process."""

import asyncio
import contextlib
import socket
from collections.abc import Iterator, Mapping, Sequence
from pathlib import Path
from typing import Any, Final

import structlog

from connectors.timing import wait_for_event
from dwcp.config.region import RegionConfig, parse_config
from dwcp.inputs.files import read_text, reading
from dwcp.mirrormaker.processes import announce, reserved_port
from dwcp.mirrormaker.provided_secrets import export_secrets
from dwcp.mirrormaker.translation import Translation
from dwcp.node.region_node import RegionNode
from dwcp.node.workers import check_workers, worker_config
from schemas.errors import ConfigError, DwcpError, LogUnavailableError
from schemas.safe_text import safe_text
from schemas.text.decoding import TextError
from schemas.text.strict_yaml import parse_yaml

log = structlog.get_logger(__name__)

RETRY_S: Final = 5.0


def read_overrides(path: Path) -> dict[str, Any]:
    """Read node settings that MirrorMaker's file cannot express; raises ConfigError."""
    with reading("--config", path):
        content, repeated_keys = parse_yaml(read_text("--config", path))
        if repeated_keys:
            raise repeated_keys[0]
        if not isinstance(content, dict):
            raise TextError(None, "write sections of a node's configuration, such as `web:`")
    return content


@contextlib.contextmanager
def node_configs(
    translation: Translation,
    overrides: Mapping[str, Any],
    first_port: int | None,
    worker_count: int = 1,
) -> Iterator[dict[str, RegionConfig]]:
    """Yield each target's configuration, with a name and a port for each worker.

    Raises:
        ConfigError: The overrides or the ports do not fit.
    """
    with contextlib.ExitStack() as stack:
        ports = []
        for index, content in enumerate(node_contents(translation, overrides)):
            config = parse_config(content)
            if index and (config.is_linked or config.web.advertise or "region" in overrides):
                remedy = "region, link and web.advertise describe one node: choose its target"
                raise ConfigError("--clusters", None, remedy)
            if "port" in config.web.model_fields_set:
                first_port = first_port or config.web.port
            wanted_port = first_port and first_port + index * worker_count
            ports.append(stack.enter_context(reserved_port(wanted_port, worker_count)))
        configs = worker_configs(translation, overrides, ports, 0)
        for config in configs.values():
            if worker_count > 1:
                check_workers(config, worker_count)
            for node in (worker_config(config, index) for index in range(worker_count)):
                announce(node.web.port, node.region, node.web_url, translation.regions)
        yield configs


def worker_configs(
    translation: Translation, overrides: Mapping[str, Any], ports: Sequence[int], index: int
) -> dict[str, RegionConfig]:
    """Return one worker's configuration for each target; raises ConfigError.

    Args:
        translation: The files.
        overrides: Node settings on top of them.
        ports: Each target's first web port, which `node_configs` has reserved.
        index: The worker's, from 0.
    """
    configs = {}
    contents = node_contents(translation, overrides)
    for alias, content, port in zip(translation.configs, contents, ports, strict=True):
        defaults = {"node": f"{socket.gethostname()}-{port}"}
        config = parse_config(_merged(defaults | content, {"web": {"port": port}}))
        configs[alias] = worker_config(config, index)
    urls = {config.region: config.web_url for config in configs.values()}
    return {alias: _with_regions(config, urls) for alias, config in configs.items()}


def node_contents(translation: Translation, overrides: Mapping[str, Any]) -> list[dict[str, Any]]:
    """Return each target's settings, and set the variables from which they take their secrets."""
    export_secrets(translation)
    return [_merged(translated, overrides) for translated in translation.configs.values()]


def _with_regions(config: RegionConfig, urls: Mapping[str, str]) -> RegionConfig:
    """Let each target's console show the flows into the other targets, too."""
    others = {region: url for region, url in urls.items() if region != config.region}
    web = config.web.model_copy(update={"regions": others | config.web.regions})
    return config.model_copy(update={"web": web})


def _merged(base: Mapping[str, Any], overrides: Mapping[str, Any]) -> dict[str, Any]:
    merged = dict(base)
    for name, value in overrides.items():
        is_section = isinstance(value, dict) and isinstance(base.get(name), dict)
        if value is not None:
            merged[name] = _merged(base[name], value) if is_section else value
    return merged


async def run_nodes(configs: Mapping[str, RegionConfig], stop: asyncio.Event) -> list[Any]:
    """Run until `stop` is set, and return each node's last status.

    A target that is down is tried again while another one works: after losing a cluster, the
    surviving direction is needed for the failover.

    Raises:
        DwcpError: A node failed, or no target can be reached. The others were stopped in order.
    """
    nodes: dict[str, RegionNode] = {}
    unreachable: set[str] = set()

    async def keep_running(alias: str) -> None:
        try:
            while not stop.is_set():
                nodes[alias] = RegionNode(configs[alias])
                try:
                    await nodes[alias].run(stop)
                except LogUnavailableError as error:
                    unreachable.add(alias)
                    others = (node for name, node in nodes.items() if name != alias)
                    if unreachable == {*configs} and not any(node.is_ready for node in others):
                        raise
                    log.warning("mirror.target_down", cluster=alias, error=str(error))
                    await wait_for_event(stop, RETRY_S)
        except DwcpError as error:
            raise _in_terms_of_the_file(error, alias) from None
        finally:
            stop.set()

    for error in await asyncio.gather(*map(keep_running, configs), return_exceptions=True):
        if error is not None:
            raise error
    return [node.status() for node in nodes.values()]


def _in_terms_of_the_file(error: DwcpError, alias: str) -> DwcpError:
    if isinstance(error, ConfigError) and error.field == "region":
        owner = error.remedy.partition(":")[0]
        return ConfigError("clusters", alias, f"{owner}: add --region {alias}={owner.split()[-1]}")
    error.args = (f"target {alias}: {safe_text(error)}",)  # the last line of the log
    return error
