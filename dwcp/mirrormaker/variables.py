"""Looks up the `${provider:path:key}` variables of Kafka's config providers."""

import os
import re
from pathlib import Path
from typing import Final

from dwcp.inputs.files import read_text, reading
from dwcp.inputs.properties import property_entries
from dwcp.mirrormaker.model import Scope, Setting
from schemas.errors import ConfigError

# Also `${NAME}`, which a deployment script should have filled in.
_VARIABLE: Final = re.compile(r"\$\{([^${}:]++)(?::(?:([^${}:]*+):)?([^${}]*+))?\}")
# Connect workers and Strimzi declare providers outside the file, usually under these names.
_USUAL_PROVIDERS: Final = {"env": "EnvVar", "file": "File", "dir": "Directory"}
_REMEDY: Final = "write ${env:NAME}, ${file:PATH:KEY} or ${dir:PATH:FILE}"


def resolve_variables(file: Scope) -> None:
    """Replace the variables in all values. Those that fail stay, and are noted as unresolved."""
    providers = {
        prefix + name: f"{kind}ConfigProvider"
        for name, kind in _USUAL_PROVIDERS.items()
        for prefix in ("", "strimzi")
    }
    for key in file.matching(r"(.*\.)?config\.providers\.[^.]+\.class").settings:
        providers[key.split(".")[-2]] = file.text(key).rpartition(".")[2]
    for setting in file.settings.values():
        _resolve(setting, providers)


def _resolve(setting: Setting, providers: dict[str, str]) -> None:
    def look_up(variable: re.Match[str]) -> str:
        name, path, key = variable.groups()
        if key is None:  # perhaps a part of a password, so it is not quoted
            why = f"it has a variable without a config provider: {_REMEDY}"
        elif name not in providers:
            why = f"the config provider {name[:40]!r} is unknown: {_REMEDY}"
        else:
            try:
                return _provided(providers[name], path or "", key, setting.provider_files)
            except ConfigError as error:
                why = str(error)
        setting.unresolved[variable[0]] = why
        return variable[0]

    setting.value = _VARIABLE.sub(look_up, setting.value).strip()


def _provided(provider: str, path: str, key: str, files_read: list[Path]) -> str:
    if provider == "DirectoryConfigProvider":
        files_read.append(Path(path, key))
        return read_text(provider, Path(path, key)).rstrip("\n")
    if provider == "EnvVarConfigProvider":
        values = dict(os.environ)
    elif provider == "FileConfigProvider":
        files_read.append(Path(path))
        with reading(provider, path):
            values = {name: value for _, name, value in property_entries(read_text(provider, path))}
    else:
        remedy = "DWCP has the file, directory and environment providers: use one of them"
        raise ConfigError("config.providers", provider, remedy)
    if key not in values:
        raise ConfigError(provider, key, f"set it in {path or 'the environment'}")
    return values[key]
