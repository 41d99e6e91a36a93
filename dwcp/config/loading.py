"""Reads a configuration file into its model, and collects everything that is wrong with it."""

import difflib
from collections.abc import Iterator
from pathlib import Path
from typing import Any, TypeVar

import yaml
from pydantic import BaseModel, ValidationError

from dwcp.config.access import Section
from dwcp.config.original_keys import original_keys
from dwcp.config.rewrites import REWRITES
from schemas.errors import ConfigError

S = TypeVar("S", bound=Section)

# A secret in the wrong place must not come out in an error.
_SECRET = ("password", "token", "secret")

# What pydantic says of these names no remedy.
_REMEDIES = {
    "missing": "write this field",
    "extra_forbidden": "there is no such field: mend its name or remove it",
}


def load(model: type[S], path: Path, bootstrap: str | None = None) -> S:
    """Read a file, optionally with other bootstrap servers; raise its first `ConfigError`."""
    content = _read(path)
    if bootstrap is not None:
        content["kafka"] = {**(content.get("kafka") or {}), "bootstrap": bootstrap}
    return parse(model, content)


def parse(model: type[S], content: dict[str, Any]) -> S:
    """Validate settings; raise their first `ConfigError`."""
    config, problems = _parsed(model, content)
    if problems:
        raise problems[0]
    return config


def check(model: type[Section], path: Path) -> list[ConfigError]:
    """Return all that is wrong with a file, and with the files that it names."""
    try:
        config, problems = _parsed(model, _read(path))
    except ConfigError as error:
        return [error]
    return problems + [
        ConfigError(name, str(file), "there is no such file: create it or mend the path")
        for name, file in _files(config)
        if not file.is_file()
    ]


def _parsed(model: type[S], content: dict[str, Any]) -> tuple[S, list[ConfigError]]:
    """Return a configuration and what is wrong with it; sections with wrong values are left out."""
    for rewrite in REWRITES:
        content = rewrite(content)
    try:
        config = model.model_validate(content)
    except ValidationError as error:
        broken = {one["loc"][0] for one in error.errors()}
        whole = {name: value for name, value in content.items() if name not in broken}
        config = model.model_validate({"region": "unknown", **whole})
        return config, [*_config_errors(model, error), *_problems_below(config)]
    return config, [*_problems_below(config), *config.problems()]


def _problems_below(section: Section) -> Iterator[ConfigError]:
    for _, value in section:
        if isinstance(value, Section):
            yield from _problems_below(value)
            yield from value.problems()


def _read(path: Path) -> dict[str, Any]:
    try:
        content = yaml.safe_load(path.read_text())
    except (OSError, UnicodeDecodeError) as error:
        raise ConfigError("--config", str(path), f"give a readable file ({error})") from error
    except yaml.YAMLError as error:
        raise ConfigError("--config", str(path), f"mend the YAML: {error}") from error
    if not isinstance(content, dict):
        raise ConfigError("--config", str(path), "write fields, at least `region: <name>`")
    return content


def _files(section: BaseModel, prefix: str = "") -> Iterator[tuple[str, Path]]:
    """Yield each file that a configuration names."""
    for name, value in section:
        if isinstance(value, BaseModel):
            yield from _files(value, f"{prefix}{name}.")
        elif isinstance(value, Path) and name not in ("data_dir", "folder"):
            yield prefix + name, value


def _config_errors(model: type[Section], error: ValidationError) -> list[ConfigError]:
    found = []
    for one in error.errors():
        field = ".".join(str(part) for part in one["loc"]) or "configuration"
        value = None if one["type"] == "missing" else one["input"]
        if any(word in field.lower() for word in _SECRET):
            value = "***"
        remedy = _REMEDIES.get(one["type"], one["msg"].removeprefix("Value error, "))
        if one["type"] == "extra_forbidden":
            if old := list(original_keys(field, value)):
                found += [ConfigError(*key) for key in old]
                continue
            if near := _nearest(model, one["loc"]):
                remedy = f"there is no such field: did you mean {near!r}?"
        found.append(ConfigError(field, value, remedy))
    return found


def _nearest(model: type[Section], place: tuple[int | str, ...]) -> str | None:
    """Return the field that an unknown name is most like."""
    section: Any = model
    for part in place[:-1]:
        field = section.model_fields.get(part)
        section = field and field.annotation
        if not (isinstance(section, type) and issubclass(section, BaseModel)):
            return None
    return next(iter(difflib.get_close_matches(str(place[-1]), section.model_fields, 1)), None)
