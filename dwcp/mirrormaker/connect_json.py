"""Finds the connectors in the JSON that Kafka Connect takes or answers with. Pure."""

from collections.abc import Iterator
from typing import Any, Final, NamedTuple

from dwcp.mirrormaker.key_lines import line_of
from schemas.text.decoding import TextError

_REMEDY: Final = (
    "connector.class is missing: give a connector's configuration, a list of them, or the answer "
    "to GET /connectors?expand=info"
)


class Listed(NamedTuple):
    """One connector, as its JSON has it."""

    name: str
    config: dict[str, Any]
    state: str


def listed_connectors(document: Any) -> list[Listed]:
    """Return at least one connector; raises TextError."""
    if isinstance(document, list):
        entries = [(f"connector {index}", entry) for index, entry in enumerate(document, 1)]
    elif document and all(_is_expanded(entry) for entry in document.values()):
        entries = [*document.items()]
    else:
        entries = [("", document)]
    if not entries:
        raise TextError(None, _REMEDY)
    return [_connector(name, entry) for name, entry in entries]


def leaves(value: Any, path: str = "", line: int = 0) -> Iterator[tuple[str, str | None, int]]:
    """Yield a document's leaves with their lines, as in `spec.mirrors[0].topicsPattern`."""
    if isinstance(value, dict) and value:
        if all(child is None for child in value.values()):  # the section is there all the same
            yield path, "", line
        for key, child in value.items():
            yield from leaves(child, f"{path}.{key}" if path else str(key), line_of(key))
    elif isinstance(value, list) and value:
        for index, child in enumerate(value):
            yield from leaves(child, f"{path}[{index}]", line)
    else:
        yield path, None if value is None else "" if value in ({}, []) else str(value).strip(), line


def _is_expanded(entry: Any) -> bool:
    return isinstance(entry, dict) and bool(
        entry.keys() & {"info", "status", "config", "connector.class"}
    )


def _connector(name: str, entry: Any) -> Listed:
    info = part(entry, "info") or entry
    config = part(info, "config") or part(info, "connectorConfiguration") or info  # MSK Connect
    if not part(config, "connector.class"):
        raise TextError(None, f"{name[:100]}: {_REMEDY}".removeprefix(": "))
    strays = [key for key in info if "." in key or key in ("topics", "groups", "transforms")]
    if strays and config is not info:
        raise TextError(
            line_of(strays[0]), f"{strays[0][:100]!r} has no effect beside `config`: move it there"
        )
    state = part(entry, "status", "connector", "state") or info.get("initial_state", "RUNNING")
    return Listed(str(info.get("name") or info.get("connectorName") or name), config, str(state))


def part(value: Any, *path: str) -> Any:
    """Return what nested objects have under these keys, or None."""
    for key in path:
        value = value.get(key) if isinstance(value, dict) else None
    return value
