"""Reads a configuration file into its model, and collects everything that is wrong with it."""

from collections.abc import Iterator
from dataclasses import dataclass
from itertools import islice
from pathlib import Path
from typing import Any, Final, Generic, TypeVar, get_origin

from pydantic import ValidationError

from dwcp.config.access import SecretConfig, Section, sections_of
from dwcp.config.compliance import plain_addresses
from dwcp.config.folders import folder_problems
from dwcp.config.messages import Location, explain, section_type
from dwcp.config.named_files import file_problems, file_warnings
from dwcp.config.novacron import translate_novacron
from dwcp.inputs.files import read_text
from schemas.errors import ConfigError
from schemas.text.decoding import TextError
from schemas.text.strict_yaml import parse_yaml

S = TypeVar("S", bound=Section)

PROBLEMS_MAX: Final = 100

_STAND_IN: Final = {"region": "unknown"}  # lets the rest be checked where the region is missing


@dataclass(frozen=True)
class Report(Generic[S]):
    """What was read. Where there are problems, `config` lacks the settings that caused them."""

    config: S
    problems: list[ConfigError]
    warnings: list[str]

    def accepted(self) -> S:
        """Return the configuration, or raise its first `ConfigError`."""
        if self.problems:
            raise self.problems[0]
        return self.config


def load(model: type[S], path: Path, bootstrap: str | None = None) -> S:
    """Read a file, optionally with other bootstrap servers; raise its first `ConfigError`."""
    return examine(model, path, bootstrap).accepted()


def parse(model: type[S], content: dict[str, Any]) -> S:
    """Validate settings; raise their first `ConfigError`."""
    return validate(model, content).accepted()


def check(model: type[Section], path: Path) -> list[ConfigError]:
    """Return all that is wrong with a file, and with the files that it names."""
    return examine(model, path, open_files=True).problems


def examine(
    model: type[S], path: Path, bootstrap: str | None = None, *, open_files: bool = False
) -> Report[S]:
    """Read a file and report on it; with `open_files`, as strictly as `dwcp config check`.

    That covers its certificates and keys, and addresses with which a node starts but is degraded.
    """
    try:
        content, repeated_keys = _read(path)
    except ConfigError as error:
        return Report(model.model_validate(_STAND_IN), [error], [])
    if bootstrap is not None and isinstance(kafka := content.get("kafka") or {}, dict):
        content["kafka"] = kafka | {"bootstrap": bootstrap}
    report = validate(model, content)
    problems = repeated_keys + report.problems
    if open_files:
        problems += file_problems(report.config, {problem.field for problem in problems})
        problems += plain_addresses(report.config)
        report.warnings.extend(() if problems else file_warnings(report.config))
    # Beside other problems, a setting may be missing only because it was invalid.
    problems = problems or [*report.config.omissions()]
    if open_files:  # commands that only read a node's file have no use for its folders
        problems = problems or [*folder_problems(report.config)]
    return Report(report.config, problems[:PROBLEMS_MAX], report.warnings)


def _read(path: Path) -> tuple[dict[str, Any], list[ConfigError]]:
    try:
        content, repeated_keys = parse_yaml(read_text("--config", path))
    except TextError as error:
        raise ConfigError("--config", str(path), f"invalid YAML: {error}") from error
    if not isinstance(content, dict):
        raise ConfigError(
            "--config", str(path), "expected a mapping with at least `region: <name>`"
        )
    return content, [ConfigError("--config", str(path), str(error)) for error in repeated_keys]


def validate(model: type[S], written: dict[str, Any]) -> Report[S]:
    """Translate NovaCron's keys, validate, and report all problems."""
    novacron = translate_novacron(model, _without_empty_sections(model, written))
    try:
        config, problems, invalid = model.model_validate(novacron.content, context=novacron), [], []
    except ValidationError as error:
        details = error.errors()[:PROBLEMS_MAX]
        problems = [problem for detail in details for problem in explain(model, detail)]
        invalid = [detail["loc"] for detail in details if detail["type"] != "extra_forbidden"]
        config = _valid_part(model, novacron.content)
    problems += [
        problem
        for problem in islice(_problems(config), PROBLEMS_MAX)
        if not any(_follows_from(problem, location) for location in invalid)
    ]
    if not invalid:  # else a protection may be missing only because its setting was left out
        novacron.enforce(config)
        novacron.warn_of_timeouts(config)
    warnings = [text for _, section in sections_of(config) for text in section.warnings()]
    problems = [*novacron.problems, *map(novacron.traced, problems)]
    return Report(config, problems, warnings + novacron.warnings)


def _without_empty_sections(model: type[Section], content: dict[str, Any]) -> dict[str, Any]:
    """Drop headings whose entries are all commented out. An empty token stays an error."""
    kept = {}
    for name, value in content.items():
        section = section_type(model, name)
        field = model.model_fields.get(name)
        is_collection = field is not None and get_origin(field.annotation) in (dict, list, tuple)
        if section is not None and isinstance(value, dict):
            kept[name] = _without_empty_sections(section, value)
        elif value is not None or section is SecretConfig or not (section or is_collection):
            kept[name] = value
    return kept


def _valid_part(model: type[S], content: dict[str, Any]) -> S:
    """Leave out invalid values until the rest validates, so that its rules can be checked too."""
    while True:
        try:
            return model.model_validate(_STAND_IN | content)
        except ValidationError as error:
            locations = {_written_part(content, detail["loc"]) for detail in error.errors()}
            content = {} if () in locations else _without(content, locations, ())


def _written_part(value: Any, location: Location) -> Location:
    """Shorten a location to what exists: a missing field invalidates the entry that lacks it."""
    for depth, key in enumerate(location):
        is_item = isinstance(value, list) and isinstance(key, int) and key < len(value)
        if not (is_item or (isinstance(value, dict) and key in value)):
            return location[:depth]
        value = value[key]
    return location


def _without(value: Any, locations: set[Location], here: Location) -> Any:
    if not isinstance(value, dict | list):
        return value
    kept = {
        key: _without(child, locations, (*here, key))
        for key, child in (value.items() if isinstance(value, dict) else enumerate(value))
        if (*here, key) not in locations
    }
    return kept if isinstance(value, dict) else list(kept.values())


def _follows_from(problem: ConfigError, invalid: Location) -> bool:
    """Tell whether a problem exists only because an invalid value was left out."""
    name = ".".join(map(str, invalid))
    return f"{problem.field}.".startswith(f"{name}.") or invalid == ("peers", problem.value)


def _problems(section: Section) -> Iterator[ConfigError]:
    for _, value in section:
        if isinstance(value, Section):
            yield from _problems(value)
    yield from section.problems()
