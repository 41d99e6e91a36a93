"""How commands name a region's Kafka and get into it."""

import asyncio
import contextlib
import functools
import inspect
import json
import os
import time
from collections.abc import Callable, Collection, Iterator
from pathlib import Path
from typing import Any, NamedTuple, TypeVar
from urllib.parse import urlsplit

import click

from connectors.embedded.host import local_address
from dwcp.cli.client import (
    CREDENTIALS,
    credential_options,
    first_url,
    named_url,
    node_access,
    urls_in_use,
)
from dwcp.cli.output import progress_console
from schemas.errors import ConfigError, UnknownPartitionError
from streams.federation.peers import check_address

R = TypeVar("R")

BOOTSTRAP = local_address(9092)
NODE_ENCRYPTS = "dwcp.node_encrypts"  # in click's `meta`: the key-spaces of the node that was asked
_DATA = ("produce",)
_BEFORE_NODES = "quota set"  # in compliance mode, the first node starts only after it
_LOOPBACK = ("127.", "localhost", "::1", "[::1]")


class _RegionKafka(NamedTuple):
    """The Kafka of a node. Its bootstrap name may since have been moved to another region's.

    Attributes:
        context: The saved context that a command was given in place of the region's name.
    """

    region: str
    bootstrap: str
    encrypted: Collection[str] = ()
    context: str = ""

    def client(self) -> dict[str, Any]:
        from connectors import cluster_identity  # noqa: PLC0415 - `dwcp --help` stays fast

        identity = cluster_identity.ClusterIdentity(self.region)
        return client_settings(self.bootstrap, None) | {cluster_identity.IDENTITY: identity}


class NodeInstead(NamedTuple):
    """A node whose Kafka a command cannot reach. `remedy` says what would let it.

    Attributes:
        bootstrap: That Kafka's address, if only a login is missing.
    """

    url: str
    credentials: dict[str, Any]
    remedy: str
    bootstrap: str = ""

    def client(self) -> dict[str, Any]:
        """Raise ConfigError."""
        raise ConfigError("--url", self.url, self.remedy)


def kafka_options(
    command: Callable[..., R], unless: str = "", *, can_ask_node: bool = False
) -> Callable[..., R]:
    """Add the options that say which Kafka, and hand them over as `client`: aiokafka's settings.

    A command that needs the region itself declares its own --region. `unless` names a parameter
    with which the command uses no Kafka, so that no node is asked for one. A command that
    `can_ask_node` may get a `NodeInstead` as `client`.
    """
    takes_region = "region" in inspect.signature(command).parameters

    @functools.wraps(command)
    def wrapped(
        *args: Any, bootstrap: str | None, config_path: Path | None, url: str | None, **options: Any
    ) -> R:
        region = None if takes_region else options.pop("region")
        credentials = {name: options.pop(name) for name in CREDENTIALS}
        kafka: _RegionKafka | NodeInstead | None = None
        if region or url:
            if bootstrap or config_path:
                raise click.UsageError("give --region or --url, or else --bootstrap or --config")
            kafka = _named(region, url, credentials)
        elif not (bootstrap or config_path or options.get(unless)):
            kafka = _in_use(options.get("region"), credentials)
            if isinstance(kafka, _RegionKafka) and kafka.context:
                options["region"] = kafka.region
        if can_ask_node and isinstance(kafka, NodeInstead):
            return command(*args, client=kafka, **options)
        client = kafka.client() if kafka else client_settings(bootstrap, config_path)
        if isinstance(kafka, _RegionKafka):
            click.get_current_context().meta[NODE_ENCRYPTS] = kafka.encrypted
        with _recorded(click.get_current_context()):
            return command(*args, client=client, **options)

    wrapped = click.option("--url", help="Use the Kafka cluster of the node at this HTTP address.")(
        wrapped
    )
    if not takes_region:
        text = "Use the Kafka cluster of this context or `dwcp up` region."
        wrapped = click.option("--region", help=text)(wrapped)
    wrapped = click.option(
        "--config",
        "config_path",
        type=click.Path(path_type=Path, dir_okay=False),
        help="A region's YAML: bootstrap servers and credentials.",
    )(wrapped)
    text = (
        "Bootstrap servers. Default: those of the node in use (DWCP_URL, `dwcp context`, "
        f"`dwcp up`, `dwcp mirror run`), else {BOOTSTRAP}."
    )
    return click.option("--bootstrap", help=text)(credential_options(wrapped))


def tool_bootstrap(region: str, *, has_login: bool) -> str:
    """Return the bootstrap servers of a context or local region, for one of Kafka's own tools.

    Raises:
        ConfigError: There is no such region, or the tool could not use its Kafka.
    """
    kafka = _named(region, None, dict.fromkeys(CREDENTIALS))
    if isinstance(kafka, _RegionKafka) or (kafka.bootstrap and has_login):
        return kafka.bootstrap
    if kafka.bootstrap:
        raise ConfigError("--region", region, "its Kafka needs a login: add --command-config FILE")
    remedy = "its node reaches Kafka on its own host: give --bootstrap-server instead"
    raise ConfigError("--region", region, remedy)


def _named(
    region: str | None, url: str | None, credentials: dict[str, Any]
) -> _RegionKafka | NodeInstead:
    """Return the Kafka that --region or --url names."""
    return (region and _local(region)) or _kafka_of(url or named_url(str(region)), credentials)


def _in_use(region: str | None, credentials: dict[str, Any]) -> _RegionKafka | NodeInstead | None:
    """Return the Kafka of the node that other commands would ask; None if there is no such node."""
    from dwcp.client.contexts import Contexts  # noqa: PLC0415 - `dwcp --help` stays fast

    if region and (kafka := _local(region)):
        return kafka
    contexts = Contexts()
    url = first_url(os.environ.get("DWCP_URL", "").replace(",", " "))
    if region in contexts.saved:
        url = contexts.saved[region].url
    if not (url or contexts.current):
        if region:
            return None
        if kafka := _local(None):
            return kafka
    if not (url := url or next(iter(urls_in_use()), None)):
        return None
    found = _kafka_of(url, credentials)
    if isinstance(found, _RegionKafka):
        progress_console.print(f"using Kafka at {found.bootstrap} (of the node {url})")
        if region and region in contexts.saved and found.region != region:
            _refuse_peer(region, found.region, url, credentials)
            found = found._replace(context=region)
    return found


def _refuse_peer(context: str, region: str, url: str, credentials: dict[str, Any]) -> None:
    """Refuse a context that is named after one region, but leads to another.

    The context `eu` may stand for the region eu-west. The context `us-east` may not, if that is a
    peer: its address may have been moved in a failover.
    """
    from dwcp.client.http import get_json  # noqa: PLC0415 - `dwcp --help` stays fast

    federation = asyncio.run(get_json(url, "/federation", node_access(credentials)))
    if any(peer["region"] == context for peer in federation["peers"]):
        remedy = f"this context leads to a node of {region}: correct it with `dwcp context add`"
        raise ConfigError("--region", context, remedy)


def _kafka_of(url: str, credentials: dict[str, Any]) -> _RegionKafka | NodeInstead:
    """Ask a node for its region and its bootstrap servers."""
    from dwcp.client.http import get_json  # noqa: PLC0415 - `dwcp --help` stays fast

    config = asyncio.run(get_json(url, "/config", node_access(credentials)))
    kafka = config["kafka"]
    bootstrap: str = kafka["bootstrap"] or local_address(kafka["port"])
    is_near = str(urlsplit(url).hostname).startswith(_LOOPBACK)
    is_hidden = bootstrap.startswith(_LOOPBACK) and not is_near
    if kafka["client"]["security_protocol"] != "PLAINTEXT":
        remedy = "this node's Kafka needs credentials: give --config"
        return NodeInstead(url, credentials, remedy, "" if is_hidden else bootstrap)
    if is_hidden:
        remedy = f"this node reaches Kafka at {bootstrap}, on its own host: give --bootstrap"
        return NodeInstead(url, credentials, remedy)
    return _RegionKafka(config.get("region", ""), bootstrap, config["encryption"]["key_spaces"])


def _local(region: str | None) -> _RegionKafka | None:
    """Return the Kafka of a region that `dwcp up` started: the first, unless one is named.

    While a context is in use, a saved one of that name goes first, as it does for nodes.
    """
    from dwcp.client.contexts import Contexts  # noqa: PLC0415 - `dwcp --help` stays fast
    from dwcp.local import find_local, local_folder  # noqa: PLC0415

    contexts = Contexts()
    if contexts.current and region in contexts.saved:
        return None
    regions = (find_local(local_folder()) or {"regions": []})["regions"]
    for local in regions:
        if not region or local["region"] == region:
            progress_console.print(f"using Kafka at {local['bootstrap']} (`dwcp up`)")
            return _RegionKafka(local["region"], local["bootstrap"])
    return None


@contextlib.contextmanager
def _recorded(context: click.Context) -> Iterator[None]:
    """Have the audit log say what a command does, as soon as it writes; not for plain data."""
    from connectors.kafka.log import KafkaLog  # noqa: PLC0415 - `dwcp --help` stays fast
    from connectors.regions import region_of  # noqa: PLC0415
    from dwcp.client.http import user_name  # noqa: PLC0415
    from streams.security.audit import write_act  # noqa: PLC0415
    from streams.topics import AUDIT  # noqa: PLC0415

    given = {
        name: value
        for name, value in context.params.items()
        if value is not None and name not in CREDENTIALS
    }
    act = {
        "who": user_name(),
        "right": "Kafka",
        "act": context.command_path,
    }

    async def record(log: KafkaLog) -> None:
        content = json.loads(json.dumps(given, default=str))
        try:
            region = await region_of(log)
        except UnknownPartitionError:
            if not context.command_path.endswith(_BEFORE_NODES) or AUDIT in await log.list_topics():
                raise
            progress_console.print("not audited: no node has used this cluster yet")
        else:
            await write_act(log, region, time.time(), act, content)

    KafkaLog.before_write = None if context.info_name in _DATA else record
    try:
        yield
    finally:
        KafkaLog.before_write = None


def client_settings(bootstrap: str | None, config_path: Path | None) -> dict[str, Any]:
    """Return aiokafka's settings for bootstrap servers, a region's YAML, or both."""
    for address in (bootstrap or BOOTSTRAP).split(","):
        try:
            check_address(address)
        except ValueError as error:
            raise ConfigError("--bootstrap", bootstrap, str(error)) from error
    if config_path is None:
        return {"bootstrap_servers": bootstrap or BOOTSTRAP}
    from dwcp.config.region import load_config  # noqa: PLC0415 - `dwcp --help` stays fast
    from dwcp.node.access import kafka_client  # noqa: PLC0415

    return kafka_client(load_config(config_path, bootstrap).kafka)
