"""Turns pydantic's errors into messages with field, value and remedy, and without secrets."""

import difflib
import re
from collections.abc import Mapping
from typing import Any, Final

from dwcp.config.access import SecretConfig, Section
from dwcp.config.limits import LIMITS
from dwcp.config.original_keys import original_keys
from schemas.errors import ConfigError

Location = tuple[int | str, ...]

_SECRET_WORD: Final = "pass|pwd|token|secret|credential|jaas|api.?key|user.?info"  # noqa: S105
_SECRET: Final = re.compile(
    rf"{_SECRET_WORD}|pem$|store(\.key)?$|schema_registry\.url|^web\.services(\.[^.]*)?$",
    re.IGNORECASE,
)
# What follows `password=` in a text, or a key that lacks its colon or the space after that.
_ASSIGNED: Final = re.compile(rf"(?is)((?:{_SECRET_WORD})[\w.-]{{0,40}}[ =:]).+")
# In a URL or an address: all up to an `@`, and a query.
_CREDENTIALS: Final = re.compile(
    r"(?<=://).*(?=@)|^(?!.*://).*:.*(?=@)|(?<=\?)[^?=]*=.*", re.DOTALL
)
_SECRET_FIELD: Final = re.compile(r"(password|token|secret|pem)$")
_SECRET_PLACE: Final = "a secret does not stand in this file: write `{env: NAME}` or `{file: PATH}`"  # noqa: S105
_SECTION: Final = "give a valid dictionary: this is a section, with its settings below it"
_LIST: Final = "write a list, such as [a, b], or [] for none"
# What pydantic says of these names no remedy.
_REMEDIES: Final = {
    "missing": "this field is required",
    "extra_forbidden": "there is no such field: correct its name or remove it",
    "string_type": "give a valid string; quote text that looks like a number, a date, yes or no",
    "tuple_type": _LIST,
    "list_type": _LIST,
}


def explain(model: type[Section], detail: Mapping[str, Any]) -> list[ConfigError]:
    """Return the messages for one entry of `ValidationError.errors`."""
    field = _ASSIGNED.sub(r"\1***", ".".join(map(str, detail["loc"]))) or "configuration"
    value = None if detail["type"] == "missing" else redacted(field, detail["input"])
    remedy = _REMEDIES.get(detail["type"], detail["msg"].removeprefix("Value error, "))
    if detail["type"] == "model_type":
        is_secret = detail["ctx"]["class_name"] == SecretConfig.__name__
        remedy = _SECRET_PLACE if is_secret else _SECTION
    if detail["type"] == "extra_forbidden":
        parents = [*map(str, detail["loc"][:-1])]
        if parents and _SECRET_FIELD.search(parents[-1]):
            return [ConfigError(".".join(parents), "***", _SECRET_PLACE)]  # `password: {TEXT}`
        if old := list(original_keys(field, value)):
            return [ConfigError(*key) for key in old]
        if field in LIMITS:
            remedy = "this is a fixed limit, which no setting changes: remove it"
        elif near := _nearest(model, detail["loc"]):
            remedy = f"there is no such field: did you mean {near!r}?"
    return [ConfigError(field, value, remedy)]


def redacted(name: object, value: Any) -> Any:
    """Hide secrets that were written in the wrong place, at any depth."""
    if _SECRET.search(str(name)):
        return "***"
    if isinstance(value, str):
        return _ASSIGNED.sub(r"\1***", _CREDENTIALS.sub("***", value[:1_000]))
    if isinstance(value, dict):
        return {key: redacted(key, child) for key, child in value.items()}
    return [redacted("", child) for child in value] if isinstance(value, list) else value


def section_type(model: type[Section], name: object) -> type[Section] | None:
    """Return the model of a field, if that field is a section."""
    field = model.model_fields.get(str(name))
    kind = field and field.annotation
    return kind if isinstance(kind, type) and issubclass(kind, Section) else None


def _nearest(model: type[Section], location: Location) -> str | None:
    """Return the field that an unknown name is most like."""
    name, *below = location
    if below:
        section = section_type(model, name)
        return None if section is None else _nearest(section, tuple(below))
    return next(iter(difflib.get_close_matches(str(name).lower(), model.model_fields, 1)), None)
