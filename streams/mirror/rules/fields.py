"""Makes a rule of the fields that a file or a command gives, and checks them. Pure."""

import math
import re
from collections.abc import Mapping
from datetime import UTC, datetime, timedelta
from typing import Any, Final

from schemas.errors import InvalidChangeError
from schemas.ids import check_region
from streams.mirror.rules.naming import RESERVED, is_control, is_internal
from streams.mirror.rules.option import OptionField
from streams.mirror.rules.patterns import EXCLUDES_MAX, TOPIC_GLOB, Pattern, regex_hint
from streams.mirror.rules.rule import AT_EARLIEST, AT_LATEST, OPTIONS, PUBLIC_NAMES, OnOverrun, Rule

_TOPIC: Final = re.compile(r"(?!\.\.?$)[A-Za-z0-9._-]{1,249}")
_ATTRIBUTES: Final = {public: attribute for attribute, public in PUBLIC_NAMES.items()}
_TYPES: Final[Mapping[str, Any]] = (
    {"source": str, "topic": str}
    | {option.attribute: option.type for option in OPTIONS}
    | {"at": str | int}  # also Unix milliseconds
)
# What JSON and YAML may give for a declared type.
_ACCEPTED: Final[Mapping[Any, Any]] = {float: int | float, tuple[str, ...]: list | tuple}
_EPOCH: Final = datetime.fromtimestamp(0, UTC)
_MILLISECOND: Final = timedelta(milliseconds=1)


def make_rule(region: str, fields: Mapping[str, Any]) -> Rule:
    """Check the fields of a rule.

    Args:
        region: Our own region.
        fields: As `Rule`; `from` is accepted for `source`, and `as` for `rename`.

    Raises:
        InvalidChangeError: A field is wrong: names it, its value and the remedy.
    """
    given = _typed_fields(fields)
    if not 0 <= given.get("limit_mib_s", 0) < math.inf:
        raise InvalidChangeError("limit_mib_s", given["limit_mib_s"], "give MiB a second, or 0")
    source, topic = given.get("source", ""), given.get("topic", "")
    if check_region("from", source) == region:
        raise InvalidChangeError("from", source, "that is this region itself: name another one")
    pattern = Pattern(topic, given.get("regex", False), given.get("exclude", ()))
    check_topics(pattern)
    given["at"] = checked_start(given.get("at", AT_EARLIEST))
    given |= _naming(given, pattern)
    _check_exclude_settings(given.get("exclude_settings", ()))
    if given.get("mm2_offsets"):
        check_topic_name("mm2_offsets", given["mm2_offsets"])
    if not pattern.regex and is_internal(topic):
        raise InvalidChangeError("topic", topic, "this topic is Kafka's or DWCP's own")
    if given.get("same_name") and is_control(topic):
        raise InvalidChangeError(
            "same_name", given["same_name"], f"{topic} is written here, too: leave it out"
        )
    rule = Rule(**given)
    for option in OPTIONS:
        _check_choice(option, getattr(rule, option.attribute))
    _check_on_overrun(rule)
    if rule.is_extended and is_control(topic):
        remedy = (
            "DWCP needs all of it under its usual name: leave out regex, at, as and transactions"
        )
        raise InvalidChangeError("topic", topic, remedy)
    return rule


def _check_choice(option: OptionField, value: object) -> None:
    choices = option.declared.choices
    if not choices or value in choices or value == option.default:
        return
    first, *others = choices
    listed = f"{first} or {others[0]}" if len(others) == 1 else f"one of {', '.join(choices)}"
    raise InvalidChangeError(option.name, value, f"choose {listed}")


def _check_on_overrun(rule: Rule) -> None:
    if rule.on_overrun == OnOverrun.CONTINUE and is_control(rule.topic):
        remedy = f"DWCP needs all of {rule.topic}: leave it out"
        raise InvalidChangeError("on_overrun", rule.on_overrun, remedy)


def _typed_fields(fields: Mapping[str, Any]) -> dict[str, Any]:
    given = {}
    for name, value in fields.items():
        attribute = _ATTRIBUTES.get(name, name)
        if attribute not in _TYPES:
            raise InvalidChangeError(name, value, f"known are {', '.join(_ATTRIBUTES)}")
        declared_type = _TYPES[attribute]
        is_list = declared_type == tuple[str, ...]
        if not isinstance(value, _ACCEPTED.get(declared_type, declared_type)):
            advice = ": give a list" if is_list else ""
            raise InvalidChangeError(name, value, f"it has the wrong type{advice}")
        given[attribute] = tuple(value) if is_list else value
    return given


def _naming(given: Mapping[str, Any], pattern: Pattern) -> dict[str, Any]:
    """Check `rename`, and drop it where it spells out the source's name or the usual one."""
    rename = given.get("rename")
    same_names = ("*", pattern.text) if pattern.is_name else ("*",)
    if rename in same_names:
        return {"rename": "", "same_name": True}
    if rename and given.get("same_name"):
        raise InvalidChangeError("as", rename, "it contradicts same_name: give one of the two")
    if not rename or rename in (f"{given['source']}.{name}" for name in same_names):
        return {"rename": ""}
    check_rename(rename, pattern)
    return {}


def check_topics(pattern: Pattern) -> None:
    """Raise InvalidChangeError unless a pattern can select topics."""
    pattern.check("topic")
    for field, text in (("topic", pattern.text), *(("exclude", text) for text in pattern.exclude)):
        if not pattern.regex and not TOPIC_GLOB.fullmatch(text):
            remedy = f"give a topic's name; * and ? stand for any characters; {regex_hint(text)}"
            raise InvalidChangeError(field, text, remedy.removesuffix("; "))
        if pattern.regex and "," in re.sub(r"\{[\d,]+\}|\[[^][]*\]", "", text):
            remedy = "no topic has a comma in its name: separate alternatives with |"
            raise InvalidChangeError(field, text, remedy)


def check_topic_name(field: str, name: str) -> None:
    """Raise InvalidChangeError unless Kafka allows the name."""
    if not _TOPIC.fullmatch(name):
        raise InvalidChangeError(field, name, "use up to 249 letters, digits, '.', '_' and '-'")


def check_rename(rename: str, pattern: Pattern) -> None:
    """Raise InvalidChangeError unless `rename` is a usable name, or a prefix followed by `*`."""
    stem = rename.removesuffix("*")
    is_prefix = stem != rename
    if "*" in stem or not (is_prefix or pattern.is_name):
        remedy = "give a prefix followed by *, such as 'DC1.*', or a name for a single topic"
        raise InvalidChangeError("as", rename, remedy)
    check_topic_name("as", stem + pattern.text if is_prefix and pattern.is_name else stem)
    if stem.startswith(RESERVED) or (is_prefix and stem in ("_", "dwcp")):
        raise InvalidChangeError("as", rename, "names that begin with __ or dwcp. are reserved")


def _check_exclude_settings(exclude_settings: tuple[str, ...]) -> None:
    if len(exclude_settings) > EXCLUDES_MAX:
        remedy = f"give at most {EXCLUDES_MAX}"
        raise InvalidChangeError("exclude_settings", len(exclude_settings), remedy)
    for text in exclude_settings:
        Pattern(text, regex=True).check("exclude_settings")


def checked_start(at: str | int) -> str:
    """Return `earliest`, `latest` or a time in UTC; raises InvalidChangeError."""
    text = str(at)
    if text in (AT_EARLIEST, AT_LATEST):
        return text
    remedy = "give earliest, latest, a time such as 2026-01-31T09:00:00Z, or Unix milliseconds"
    try:
        if re.fullmatch(r"\d{12,13}", text):
            time = _EPOCH + int(text) * _MILLISECOND
        elif re.match(r"\d{4}-", text):
            time = datetime.fromisoformat(text)
            time = time.astimezone(UTC) if time.tzinfo else time.replace(tzinfo=UTC)
        else:
            raise InvalidChangeError("at", at, remedy)
    except (ValueError, OverflowError):
        raise InvalidChangeError("at", at, remedy) from None
    return time.isoformat(timespec="milliseconds").replace(".000", "").replace("+00:00", "Z")


def start_time_ms(at: str) -> int:
    """Return the Unix time of a time from `checked_start`."""
    return max(0, (datetime.fromisoformat(at) - _EPOCH) // _MILLISECOND)
