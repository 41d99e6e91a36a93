"""How commands name the node they ask, and what they show to get in."""

import contextlib
import functools
from collections.abc import Callable
from dataclasses import replace
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final, ParamSpec, TypeVar

import click
from click.core import ParameterSource

from connectors.embedded.host import local_address
from dwcp.cli.output import json_option
from dwcp.mirrormaker.processes import running
from schemas.errors import ConfigError

if TYPE_CHECKING:
    from dwcp.client.http import NodeAccess

P = ParamSpec("P")
R = TypeVar("R")
Decorator = Callable[[Callable[..., Any]], Callable[..., Any]]

URL: Final = f"http://{local_address(6066)}"
CREDENTIALS: Final = ("token", "read_token", "write_token", "ca", "cert", "key")
_PAIR: Final = frozenset({"read_token", "write_token"})
_REGION_HELP: Final = "Instead of --url: a saved context, or a region that runs on this machine"


def _local_nodes() -> list[tuple[str, str]]:
    """Return region and URL of what `dwcp up` and `dwcp mirror run` have started."""
    from dwcp.local import local_urls  # noqa: PLC0415 - `dwcp --help` stays fast

    return [*local_urls().items(), *((entry["region"], entry["url"]) for entry in running())]


def region_of_alias(name: str) -> str:
    """Return the region that a running `dwcp mirror run` has for a cluster alias, or the name."""
    known = (entry["aliases"][name] for entry in running() if name in entry["aliases"])
    return next(known, name)


def accept_aliases(group: click.Group) -> None:
    """Let a group's commands take the cluster aliases of a running `dwcp mirror run` as regions."""
    for command in group.commands.values():
        for option in command.params:
            if option.opts[0] in ("--from", "--to", "--home"):
                option.callback = lambda _context, _option, name: region_of_alias(name)


def named_url(region: str) -> str:
    """Return the node that is saved, or that `dwcp up` started, under a region's name.

    Raises:
        ConfigError: There is none.
    """
    from dwcp.client.contexts import Contexts  # noqa: PLC0415 - `dwcp --help` stays fast

    contexts = Contexts()
    saved = {name: one.url for name, one in contexts.saved.items()}
    known = saved if contexts.current else saved | dict(_local_nodes())
    region = region if region in known else region_of_alias(region)
    if region not in known:
        names = ", ".join(known) or "none: `dwcp up` or `dwcp context add` first"
        raise ConfigError("region", region, f"known are {names}; or give --url")
    return known[region]


def urls_in_use() -> list[str]:
    """Return the current context's node, or else those of `dwcp up` and `dwcp mirror run`."""
    from dwcp.client.contexts import Contexts  # noqa: PLC0415 - `dwcp --help` stays fast

    contexts = Contexts()
    if contexts.current:
        return [contexts.get(contexts.current).url]
    return [url for _, url in _local_nodes()]


def default_urls() -> list[str]:
    """Return the nodes that commands ask if none is named."""
    return urls_in_use() or [URL]


def first_url(urls: str | None) -> str | None:
    """Return the first URL of DWCP_URL, which may list several for the status commands."""
    if not urls or "," in urls:  # `kv` and `lock` try each node of such a list
        return urls
    return next(iter(urls.split()), urls)


def node_options(add_url: Decorator, region_flag: str = "--region") -> Decorator:
    """Pair a --url option with --region. The command gets either one as `url`."""

    def decorate(command: Callable[..., R]) -> Callable[..., R]:
        @functools.wraps(command)
        def wrapped(*args: Any, node_region: str | None, url: str | None, **options: Any) -> R:
            url = named_url(node_region) if node_region else first_url(url)
            return command(*args, url=url, **options)

        add_region = click.option(region_flag, "node_region", help=f"{_REGION_HELP}.")
        return add_url(add_region(wrapped))

    return decorate


default_url_option = click.option(
    "--url",
    envvar="DWCP_URL",
    default=lambda: default_urls()[0],
    show_default="the node in use: `dwcp context`, `dwcp up`",
    help="The node's web address.",
    metavar="URL",
)
url_option = region_options = node_options(default_url_option)
region_url_option = node_options(
    click.option(
        "--url",
        envvar="DWCP_URL",
        help="A node of the target region. Default: the saved one of that name, or the "
        "node in use (`dwcp context`, `dwcp up`).",
    )
)


def urls_option(command: Callable[..., R]) -> Callable[..., R]:
    """Add repeatable --url and --region. The command gets all the nodes they name as `urls`."""

    @click.option(
        "--url",
        "urls",
        multiple=True,
        envvar="DWCP_URL",
        default=default_urls,
        show_default="the node in use (`dwcp context`), or all that `dwcp up` started",
        help="A node's web address; may be repeated.",
        metavar="URL",
    )
    @click.option("--region", "regions", multiple=True, help=f"{_REGION_HELP}; may be repeated.")
    @functools.wraps(command)
    def wrapped(*args: Any, regions: tuple[str, ...], urls: tuple[str, ...], **options: Any) -> R:
        source = click.get_current_context().get_parameter_source("urls")
        if regions and source is not ParameterSource.COMMANDLINE:
            urls = ()
        return command(*args, urls=(*urls, *map(named_url, regions)), **options)

    return wrapped


def region_url(region: str, url: str | None) -> str:
    """Return the address of a node of a region, which refuses if it is of another one.

    What was given goes first, then a node that is saved, or was started, under the region's name.

    Raises:
        ConfigError: `dwcp up` started no such region.
    """
    from dwcp.local import local_urls  # noqa: PLC0415 - `dwcp --help` stays fast

    try:
        return url or named_url(region)
    except ConfigError:
        default = default_urls()[0]
        if default in local_urls().values():
            raise
        return default


def access_options(command: Callable[..., R]) -> Callable[..., R]:
    """Add the options of what to show, and hand them over as one `access`."""

    @functools.wraps(command)
    def wrapped(*args: Any, **options: Any) -> R:
        credentials = {name: options.pop(name) for name in CREDENTIALS}
        return command(*args, access=node_access(credentials), **options)

    return credential_options(wrapped)


def node_access(credentials: dict[str, Any]) -> "NodeAccess":
    """Return what the values of `credential_options` and the saved contexts amount to.

    DWCP_READ_TOKEN and DWCP_WRITE_TOKEN also configure nodes, so a shell may hold those of another
    node than the one that is asked. They yield to a token that was chosen for the command. That
    replaces a context's credentials, but not its CA.
    """
    from dwcp.client.contexts import SavedAccess  # noqa: PLC0415
    from dwcp.client.http import NodeAccess  # noqa: PLC0415 - `dwcp --help` stays fast

    source_of = click.get_current_context().get_parameter_source
    typed = {name for name in CREDENTIALS if source_of(name) is ParameterSource.COMMANDLINE}
    stripped = {name: (credentials[name] or "").strip() or None for name in ("token", *_PAIR)}
    credentials = credentials | stripped  # a blank variable must not hide another token
    is_pair = all(credentials[name] for name in _PAIR)
    if credentials["token"] and ("token" in typed or (is_pair and not typed & _PAIR)):
        credentials = credentials | dict.fromkeys(_PAIR - typed)
    if not (credentials["token"] or credentials["cert"] or typed & _PAIR):
        return NodeAccess(**credentials, saved=SavedAccess())
    chosen, saved = NodeAccess(**credentials), {}
    with contextlib.suppress(ConfigError):  # a chosen credential needs no readable contexts
        saved = {url: replace(chosen, ca=one.ca) for url, one in SavedAccess().items()}
    return replace(chosen, saved=saved)


def credential_options(command: Callable[..., R]) -> Callable[..., R]:
    """Add an option for each of `CREDENTIALS`."""
    path = click.Path(path_type=Path, dir_okay=False)
    for option in (
        click.option("--key", envvar="DWCP_KEY", type=path, help="Its key."),
        click.option(
            "--cert", envvar="DWCP_CERT", type=path, help="Our certificate, instead of a token."
        ),
        click.option("--ca", envvar="DWCP_CA", type=path, help="CA certificate file of the node."),
        click.option("--write-token", envvar="DWCP_WRITE_TOKEN", help="Bearer token for writes."),
        click.option("--read-token", envvar="DWCP_READ_TOKEN", help="Bearer token for reads."),
        click.option(
            "--token",
            envvar="DWCP_TOKEN",
            help="Bearer token for reads and writes. Prefer variables: others see what is typed.",
        ),
    ):
        command = option(command)
    return command


def asks_node(command: Callable[..., R]) -> Callable[..., R]:
    """Add what commands have that ask one node: `url`, `access` and `as_json`."""
    return url_option(access_options(json_option(command)))
