"""Opens MirrorMaker configurations of any kind, and finds their flows."""

import re
from collections.abc import Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any, Final

from dwcp.inputs.files import read_bytes, reading
from dwcp.mirrormaker.backslashes import checked_properties
from dwcp.mirrormaker.connect import CLASS, Connector, connect_flows
from dwcp.mirrormaker.connect_json import leaves, listed_connectors, part
from dwcp.mirrormaker.key_lines import Key, json_with_lines
from dwcp.mirrormaker.keys import SELECTION
from dwcp.mirrormaker.manifests import embedded_files, resources, strimzi_connector
from dwcp.mirrormaker.model import Flow, Scope, Setting, refusals_first
from dwcp.mirrormaker.properties import dedicated_flows
from dwcp.mirrormaker.strimzi import KIND, strimzi_flows
from dwcp.mirrormaker.variables import resolve_variables
from schemas.text.decoding import TextError, decode

KEYS_MAX: Final = 10_000

_ARGUMENT: Final = "FILE"
_RESOURCE: Final = re.compile(r"^[ \t]*(apiVersion|kind)[ \t]*:|\"kind\"\s*:", re.MULTILINE)
_CONNECTOR_KIND: Final = "KafkaConnector"
_KINDS: Final = f"{KIND}, {_CONNECTOR_KIND}, or a ConfigMap with MirrorMaker's file"


@dataclass(slots=True)
class _Document:
    """A file, or one connector of a file that has several.

    Attributes:
        has_own_lines: Its lines are not those of the file that holds it, so messages name it.
    """

    name: str
    scope: Scope
    is_resource: bool = False
    has_own_lines: bool = False
    connector: Connector | None = None
    nulls: list[Setting] = field(default_factory=list)


def read_flows(paths: Sequence[Path]) -> tuple[list[Setting], list[Flow]]:
    """Return the files' settings and their enabled flows; raises ConfigError."""
    documents = [document for path in dict.fromkeys(paths) for document in _read(path)]
    settings: list[Setting] = []
    for document in documents:
        for setting in (*document.scope.settings.values(), *document.nulls):
            setting.origin = document.name if len(documents) > 1 or document.has_own_lines else ""
            settings.append(setting)
        resolve_variables(document.scope)
    flows: list[Flow] = []
    with refusals_first(settings):
        for document in documents:
            if document.connector is None:
                read = strimzi_flows if document.is_resource else dedicated_flows
                flows += read(document.scope)
        flows += connect_flows([document.connector for document in documents if document.connector])
    return settings, flows


def _read(path: Path) -> list[_Document]:
    with reading(_ARGUMENT, path):
        text = _java_text(read_bytes(_ARGUMENT, path))
        documents = _manifest_documents(str(path), text) if _RESOURCE.search(text) else []
        documents = documents or _file_documents(str(path), text)
        if sum(len(document.scope.settings) for document in documents) > KEYS_MAX:
            raise TextError(None, f"the limit is {KEYS_MAX:,} keys")
    return documents


def _file_documents(name: str, text: str) -> list[_Document]:
    if text.lstrip().startswith(("{", "[")):
        return _json_documents(name, json_with_lines(text))
    return [_classified(_Document(name, checked_properties(text)))]


def _manifest_documents(file_name: str, text: str) -> list[_Document]:
    """Return none for connectors that merely have a key `kind`."""
    if documents := [_resource(file_name, resource) for resource in resources(text, KIND)]:
        if len(documents) > 1:
            raise TextError(None, f"it has {len(documents)} resources of kind {KIND}; give one")
        return documents
    for resource in resources(text, _CONNECTOR_KIND):
        document = _resource(str(part(resource, "metadata", "name") or file_name), resource)
        document.connector = strimzi_connector(document.scope)
        if CLASS not in document.connector.settings:
            raise TextError(None, f"{document.name[:100]}: spec.class is missing: add it")
        if not document.connector.kind:  # its keys are none of our business
            document.scope, document.nulls = document.scope.matching(r"spec\.class"), []
        documents.append(document)
    for resource in resources(text, "ConfigMap"):
        for name, content in embedded_files(resource):
            documents += _embedded_documents(name, content)
    if not documents and (CLASS not in text or re.search(r"^apiVersion:", text, re.MULTILINE)):
        raise TextError(None, f"give a resource of kind {_KINDS}")
    return documents


def _resource(name: str, resource: dict[str, Any]) -> _Document:
    envelope = ("apiVersion", "kind", "metadata", "status")
    document = _flattened(name, {k: value for k, value in resource.items() if k not in envelope})
    document.is_resource = True
    return document


def _embedded_documents(name: Key, text: str) -> list[_Document]:
    if name.has_block:
        return _file_documents(str(name), "\n" * name.line + text)
    try:
        documents = _file_documents(str(name), text)
    except TextError as error:
        raise TextError(None, f"{name[:100]}: {error}") from error
    for document in documents:
        document.has_own_lines = True
    return documents


def _json_documents(file_name: str, content: Any) -> list[_Document]:
    config = content.get("config", content) if isinstance(content, dict) else None
    if isinstance(config, dict) and "clusters" in config and CLASS not in config:
        return [_classified(_flattened(file_name, config))]
    listed = listed_connectors(content)
    return [
        _classified(_flattened(name if len(listed) > 1 else file_name, config), state)
        for name, config, state in listed
    ]


def _flattened(name: str, content: dict[str, Any]) -> _Document:
    values = [*leaves(content)]
    note = "it has no value, so it is ignored"
    nulls = [
        Setting(key, "", note=note, is_warning=True, line=line)
        for key, value, line in values
        if value is None and (SELECTION.search(key) or "Pattern." in key)
    ]
    scope = Scope(
        {key: Setting(key, value, line=line) for key, value, line in values if value is not None}
    )
    return _Document(name, scope, nulls=nulls)


def _classified(document: _Document, state: str = "RUNNING") -> _Document:
    """Tell a connector from a file for `connect-mirror-maker.sh`; some have the keys of both."""
    scope = document.scope
    has_ends = any(f"{end}.cluster.bootstrap.servers" in scope for end in ("source", "target"))
    if CLASS in scope and (has_ends or not scope.matching(r"[^>]*>.*|enabled").settings):
        if not Connector(scope).kind:  # its keys are none of our business
            document.scope, document.nulls = scope.matching(re.escape(CLASS)), []
        document.connector = Connector(document.scope, state)
    elif "clusters" not in scope and CLASS not in scope:
        if "offset.storage.topic" in scope and "group.id" in scope:
            remedy = "leave it out, and copy its offset.storage.topic into the source connector"
            raise TextError(None, f"this is the file of a Connect worker: {remedy}")
        kinds = "JSON that begins with `{` or `[`, or a resource of kind " + _KINDS
        raise TextError(None, f"give properties with a key `clusters` or `{CLASS}`, {kinds}")
    return document


def _java_text(content: bytes) -> str:
    """Java reads properties as Latin-1, so files that are not UTF-8 are in use."""
    try:
        return decode(content)
    except TextError:
        if b"\0" in content:
            raise
        return decode(content.decode("latin-1").encode())
