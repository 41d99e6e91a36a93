"""What an operator says of a table, and the names that follow from it. Pure."""

import contextlib
import enum
import json
import re
from collections.abc import Iterable, Mapping
from typing import Any, Final, NamedTuple, Self

from schemas.errors import TableError
from streams import topics
from streams.ownership.assignment import Member
from streams.settings_keys import SettingPrefix

PREFIX: Final = SettingPrefix.TABLE
_ROLE: Final = "table:"  # by which a node tells its group of a table in its file
UNSTATED_ROLE: Final = "table-unstated:"  # then the topic, if the file gives it no envelope
OLD_ROWS_ROLE: Final = "table-old-rows:"  # then the topic, a colon, and the file's choice
UNSTATED_KEY: Final = "is_envelope_unstated"  # the same, in a stored declaration
EVENTS_TEXT: Final = (
    "its records are change events of Debezium: give the envelope debezium to load their rows, or "
    "none to publish the events whole (`dwcp table add --envelope`)"
)
NO_ENVELOPE_WARNING: Final = f"it has no envelope, but {EVENTS_TEXT}"
HEADERS_MAX: Final = 32
HEADER_CHARACTERS_MAX: Final = 200
PARTITIONS_MAX: Final = 10_000
_TOPIC_CHARACTERS_MAX: Final = 249


class Envelope(enum.StrEnum):
    """What surrounds the row in a record's value."""

    NONE = "none"
    DEBEZIUM = "debezium"


class DataFormat(enum.StrEnum):
    """How a topic's producers serialize their keys, or their values."""

    AUTO = "auto"  # whatever says what it is: JSON, a registry's framing, or a key in text
    BYTES = "bytes"
    STRING = "string"
    INT = "int"
    LONG = "long"
    JSON = "json"
    AVRO = "avro"
    PROTOBUF = "protobuf"


class OldRows(enum.StrEnum):
    """What becomes of a backlog's rows that the table may have deleted and forgotten."""

    ASK = "ask"
    LOAD = "load"
    SKIP = "skip"


class Table(NamedTuple):
    """A topic whose records are the rows of the key-space with its name.

    Attributes:
        read_only: This region publishes the others' rows, and adds none of its own.
        headers: The names of those that a row keeps.
        partitions: Of the output; 0 if the operator has named no count.
    """

    topic: str
    envelope: Envelope = Envelope.NONE
    read_only: bool = False
    key_format: DataFormat = DataFormat.AUTO
    value_format: DataFormat = DataFormat.AUTO
    headers: tuple[str, ...] = ()
    partitions: int = 0

    @classmethod
    def from_setting(cls, topic: str, value: Mapping[str, Any]) -> Self:
        """Read what `to_setting` wrote; raises `LookupError`, `TypeError` or `ValueError`."""
        options = {**cls._field_defaults, **value}
        return cls(
            topic,
            Envelope(options["envelope"]),
            bool(options["read_only"]),
            DataFormat(options["key_format"]),
            DataFormat(options["value_format"]),
            tuple(sorted({*map(str, options["headers"])})),
            int(options["partitions"]),
        )

    def to_setting(self) -> dict[str, Any]:
        """Return what is stored under `PREFIX` and the topic's name."""
        return {"envelope": self.envelope.value, "read_only": self.read_only} | self.new_options

    @property
    def new_options(self) -> dict[str, Any]:
        """Those that 0.8.0 would ignore, unless they have their defaults."""
        options = self._asdict() | {"headers": [*self.headers] or ()}
        return {
            name: options[name]
            for name, default in self._field_defaults.items()
            if name not in ("envelope", "read_only") and options[name] != default
        }

    @property
    def way_of_reading(self) -> str:
        """The options that decide what row a record is. If they change, the input is read again."""
        named = [self.key_format, self.value_format, *self.headers]
        is_usual = named == [DataFormat.AUTO, DataFormat.AUTO]
        return self.envelope.value if is_usual else " ".join([self.envelope, *named])

    @property
    def output(self) -> str:
        """The topic of its merged rows, and the key-space of their schemas."""
        return topics.TABLES + self.topic

    @property
    def role(self) -> str:
        """What a node announces if its file has this table. 0.8.0 skips one with new options."""
        role = f"{_ROLE}{self.topic}:{self.envelope}:{int(self.read_only)}"
        return f"{role}:{json.dumps(self.new_options)}" if self.new_options else role


def tables_in_files(members: Iterable[Member]) -> dict[str, set[Table]]:
    """Return what the files of a region's running nodes declare, by topic."""
    tables: dict[str, set[Table]] = {}
    for role in (role for member in members for role in member.roles):
        if role.startswith(_ROLE):
            with contextlib.suppress(TypeError, ValueError):  # a later release's
                table = _table_in(role)
                tables.setdefault(table.topic, set()).add(table)
    return tables


def _table_in(role: str) -> Table:
    _, topic, envelope, read_only, *rest = role.split(":", 4)
    new_options = json.loads(rest[0]) if rest else {}
    options = {"envelope": envelope, "read_only": read_only == "1", **new_options}
    return Table.from_setting(topic, options)


def unstated_in_files(members: Iterable[Member]) -> set[str]:
    """Return the tables to which the files of a region's running nodes give no envelope."""
    roles = (role for member in members for role in member.roles)
    return {role.removeprefix(UNSTATED_ROLE) for role in roles if role.startswith(UNSTATED_ROLE)}


def old_rows_in_files(members: Iterable[Member]) -> dict[str, OldRows]:
    """Return what the files of a region's running nodes choose; `skip` if they differ."""
    roles = sorted(role for one in members for role in one.roles if role.startswith(OLD_ROWS_ROLE))
    pairs = (role.removeprefix(OLD_ROWS_ROLE).partition(":") for role in roles)
    return {topic: OldRows(choice) for topic, _, choice in pairs if choice in {*OldRows}}


def check_topic(topic: str) -> None:
    """Raise `TableError` unless a topic of this name can be a table."""
    length_max = _TOPIC_CHARACTERS_MAX - len(topics.TABLES)
    if not re.fullmatch(r"[A-Za-z0-9._-]+", topic) or topic in (".", ".."):
        raise TableError(
            f"topic = {topic!r:.100}: give a name of letters, digits, '.', '_' and '-'"
        )
    if len(topic) > length_max:
        raise TableError(
            f"topic = {topic[:20]}...: the output's name would be too long for Kafka, so give "
            f"at most {length_max} characters"
        )
    parts = topic.split(".")
    for original in (".".join(parts[start:]) for start in range(len(parts))):
        if topics.is_own(original):
            raise TableError(
                f"topic = {topic}: DWCP writes {original} itself, so its records would loop. "
                "Give the topic that your producers write"
            )
