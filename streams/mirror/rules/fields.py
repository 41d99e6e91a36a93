"""Checks the fields of a rule that select topics, name their mirror topics and start them. Pure."""

import re
from datetime import UTC, datetime, timedelta
from typing import Final

from schemas.errors import InvalidChangeError
from streams.mirror.rules.patterns import EXCLUDES_MAX, TOPIC_GLOB, Pattern, regex_hint

RESERVED: Final = ("__", "dwcp.")  # begin the names of Kafka's and DWCP's own topics
AT_EARLIEST: Final = "earliest"
AT_LATEST: Final = "latest"

_TOPIC: Final = re.compile(r"(?!\.\.?$)[A-Za-z0-9._-]{1,249}")
_EPOCH: Final = datetime.fromtimestamp(0, UTC)
_MILLISECOND: Final = timedelta(milliseconds=1)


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


def check_settings_options(defaults_from: str, exclude_settings: tuple[str, ...]) -> None:
    """Raise InvalidChangeError unless these say which topic settings are copied."""
    if defaults_from not in ("", "source", "target"):
        raise InvalidChangeError("defaults_from", defaults_from, "choose source or target")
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
