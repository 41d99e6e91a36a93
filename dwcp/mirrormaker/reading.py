"""Opens a MirrorMaker configuration of any kind, and resolves its config providers."""

import os
import re
from pathlib import Path
from typing import Any, Final

from dwcp.inputs.files import read_bytes, read_text, reading
from dwcp.inputs.properties import property_entries
from dwcp.mirrormaker.model import Flow, Scope
from dwcp.mirrormaker.properties import connector_flow, dedicated_flows
from dwcp.mirrormaker.strimzi import KIND, flattened, strimzi_flows
from schemas.errors import ConfigError
from schemas.text.decoding import TextError, decode
from schemas.text.strict_json import parse_json
from schemas.text.strict_yaml import parse_yaml

KEYS_MAX: Final = 10_000

_ARGUMENT: Final = "FILE"
_VARIABLE: Final = re.compile(r"\$\{([^${}:]+):(?:([^${}:]*):)?([^${}]*)\}")
# Connect workers and Strimzi declare providers outside the file, usually under these names.
_USUAL_PROVIDERS: Final = {"env": "EnvVar", "file": "File", "dir": "Directory"}


def read_flows(path: Path) -> tuple[Scope, list[Flow]]:
    """Return a file's settings and its enabled flows; raises ConfigError."""
    with reading(_ARGUMENT, path):
        text = _java_text(read_bytes(_ARGUMENT, path))
        is_resource = bool(re.search(r"^\s*(apiVersion|kind)\s*:|\"kind\"\s*:", text, re.MULTILINE))
        if is_resource:
            file = Scope.of(flattened(_resource(text).get("spec"), "spec"))
        elif text.lstrip().startswith("{"):
            document = parse_json(text)
            file = Scope.of(flattened(document.get("config", document)))
        else:
            file = _properties(text)
            if "clusters" not in file and "connector.class" not in file:
                kinds = "JSON that begins with `{`, or a resource of kind " + KIND
                raise TextError(None, f"give properties with a key `clusters`, {kinds}")
        if len(file.settings) > KEYS_MAX:
            raise TextError(None, f"the limit is {KEYS_MAX:,} keys")
    _resolve_variables(file)
    if is_resource:
        return file, strimzi_flows(file)
    is_dedicated = "clusters" in file and "source.cluster.bootstrap.servers" not in file
    if "connector.class" in file and not is_dedicated:
        return file, [connector_flow(file)]
    return file, dedicated_flows(file)


def _java_text(content: bytes) -> str:
    """Java reads properties as Latin-1, so files that are not UTF-8 are in use."""
    try:
        return decode(content)
    except TextError:
        if b"\0" in content:
            raise
        return decode(content.decode("latin-1").encode())


def _properties(text: str) -> Scope:
    entries = [*property_entries(text)]
    file = Scope.of((key, value) for _, key, value in entries)
    overridden = {key: line for line, key, value in entries if file.settings[key].value != value}
    for key, line in overridden.items():
        file.warn(key, f"a later line overrides line {line}, as in MirrorMaker")
    return file


def _resource(text: str) -> dict[str, Any]:
    """Pick the resource from a manifest of several documents, or from a list by kubectl."""
    resources, line_count = [], 0
    for part in re.split(r"^---(?=\s)", text, flags=re.MULTILINE):
        if KIND in part:
            document, repeated_keys = (
                (parse_json(part), [])
                if re.match(r'\s*\{\s*"', part)
                else parse_yaml("\n" * line_count + part)
            )
            if repeated_keys:
                raise repeated_keys[0]
            items = document.get("items") if isinstance(document, dict) else None
            resources += [
                item
                for item in (items if isinstance(items, list) else [document])
                if isinstance(item, dict) and item.get("kind") == KIND
            ]
        line_count += part.count("\n")
    if len(resources) != 1:
        raise TextError(None, f"it has {len(resources)} resources of kind {KIND}; give one")
    return resources[0]


def _resolve_variables(file: Scope) -> None:
    providers = {
        prefix + name: f"{kind}ConfigProvider"
        for name, kind in _USUAL_PROVIDERS.items()
        for prefix in ("", "strimzi")
    }
    for key in file.matching(r"(.*\.)?config\.providers\.[^.]+\.class").settings:
        providers[key.split(".")[-2]] = file.text(key).rpartition(".")[2]

    def look_up(variable: re.Match[str]) -> str:
        name, path, key = variable.groups("")
        return _provided(providers[name], path, key) if name in providers else variable[0]

    for setting in file.settings.values():
        try:
            setting.value = _VARIABLE.sub(look_up, setting.value).strip()
        except ConfigError as error:
            setting.unresolved = str(error)


def _provided(provider: str, path: str, key: str) -> str:
    if provider == "DirectoryConfigProvider":
        return read_text(provider, Path(path, key)).rstrip("\n")
    if provider == "EnvVarConfigProvider":
        values = dict(os.environ)
    elif provider == "FileConfigProvider":
        with reading(provider, path):
            values = {name: value for _, name, value in property_entries(read_text(provider, path))}
    else:
        remedy = "DWCP has the file, directory and environment providers: use one of them"
        raise ConfigError("config.providers", provider, remedy)
    if key not in values:
        raise ConfigError(provider, key, f"set it in {path or 'the environment'}")
    return values[key]
