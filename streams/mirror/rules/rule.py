"""What a rule says: which topics of a region are mirrored, and how. Pure."""

from collections.abc import Mapping
from dataclasses import asdict, dataclass, field, fields
from enum import StrEnum
from typing import Any, Final

from streams.mirror.rules.patterns import Pattern
from streams.topics import FOREIGN_TIMES
from transport.amst.traffic import Traffic

AT_EARLIEST: Final = "earliest"
AT_LATEST: Final = "latest"
PRIORITIES: Final[Mapping[str, Traffic]] = {
    "control": Traffic.CONTROL,
    "state": Traffic.STATE,
    "catch-up": Traffic.CATCH_UP,
    "bulk": Traffic.BULK,
}
PUBLIC_NAMES: Final = {"source": "from", "rename": "as"}
# Set where the cluster permits. Without them a partition may stop, but never differs unnoticed.
SAFEGUARDS: Final = {**FOREIGN_TIMES, "unclean.leader.election.enable": "false"}
BATCH_BYTES_MAX: Final = 32 << 20


class OnOverrun(StrEnum):
    """What a partition does when the source has deleted records that were not copied."""

    STOP = "stop"
    CONTINUE = "continue"  # at the oldest record left, with a stored warning


@dataclass(frozen=True, slots=True)
class Rule:
    """One topic, or a pattern of topics, that this region takes from another one.

    Attributes:
        source: Region that the topic is of.
        topic: Its name, or a pattern with `*` and `?`.
        same_name: The copy has the same name, not `<source>.<name>`; one way only.
        priority: Class of traffic: control, state, catch-up or bulk.
        limit_mib_s: MiB a second that each node copies of a topic, on average; 0: no limit.
        follow_settings: The copy's settings are changed whenever those of the topic are.
        follow_acls: Who may read the topic may read the copy.
        schema_ids: Schema ids in records become those of this region's Schema Registry.
        paused: Nothing is copied until it is resumed.
        resume_at: Where partitions go on that wait for an operator: at the `earliest` record that
            the source has and the copy lacks, behind the `latest`, or at the `next` behind one
            that is too large; `again` or empty: where they ended.
        resumed_ms: When that was said.
        keep_retention: A mirror topic may keep records for a shorter time than its source.
        acls_optional: If `follow_acls` fails, that is a warning, and copying goes on.
        regex: `topic` and `exclude` are regular expressions.
        exclude: Topics that this rule leaves out.
        at: Where an empty mirror partition begins: `earliest`, `latest` or an ISO 8601 time.
        added_ms: The moment that `latest` refers to; 0 for a rule from a file.
        rename: The mirror topic's name, or a prefix followed by `*`; empty: see `same_name`.
        mm2_offsets: MirrorMaker's offset topic here, if it does not have a default name.
        promoted: The mirror topic is now this region's own topic. The rule is also paused.
        defaults_from: `source` or `target`: settings are copied as by MirrorMaker with this
            `use.defaults.from`. Empty: a new mirror topic gets the source's retention.
        exclude_settings: Regular expressions for settings that are left to the target.
        literal_acls: `follow_acls` works as in MirrorMaker: it adds literal ACLs, and revokes none.
        on_overrun: An `OnOverrun`.
        transactions: If false, records are written without them, and so at least once.
        from_file: It is the file's, or a command has only paused or resumed that. Its options then
            stay those of the file, and it ends when the file no longer selects the topic.
        is_implicit: Nobody added it: it only records a pause, resume, promotion or reversal, and
            ends when its topic is deleted in both clusters.
    """

    source: str
    topic: str
    same_name: bool = False
    priority: str = "bulk"
    limit_mib_s: float = 0.0
    follow_settings: bool = False
    follow_acls: bool = False
    schema_ids: bool = False
    paused: bool = False
    resume_at: str = ""
    resumed_ms: int = 0
    keep_retention: bool = False
    acls_optional: bool = False
    regex: bool = False
    exclude: tuple[str, ...] = ()
    at: str = AT_EARLIEST
    added_ms: int = 0
    rename: str = ""
    mm2_offsets: str = ""
    promoted: bool = False
    defaults_from: str = ""
    exclude_settings: tuple[str, ...] = ()
    literal_acls: bool = False
    on_overrun: str = OnOverrun.STOP.value
    transactions: bool = True
    from_file: bool = field(default=False, compare=False)
    is_implicit: bool = field(default=False, compare=False)

    @property
    def pattern(self) -> Pattern:
        """The topics that it selects."""
        return Pattern(self.topic, self.regex, self.exclude)

    @property
    def is_extended(self) -> bool:
        """Whether release 0.1.0 would copy other records, elsewhere or otherwise, if it saw it."""
        is_other = self.at != AT_EARLIEST or not self.transactions
        return is_other or bool(self.regex or self.exclude or self.rename)

    @property
    def key(self) -> str:
        """Name the rule: one for each source and topic."""
        return f"{self.source}/{self.topic}"

    def to_json(self) -> dict[str, Any]:
        """Return it as JSON values."""
        values = asdict(self)
        if not self.is_implicit:  # processes of different releases compare digests of their files
            del values["is_implicit"]
        return values

    def to_fields(self) -> dict[str, Any]:
        """Return what `make_rule` takes, by the names that commands use."""
        return {PUBLIC_NAMES.get(name, name): getattr(self, name) for name in GIVEN_FIELDS}

    def options(self) -> dict[str, Any]:
        """Return how it mirrors a topic, without which ones it selects or whether it is paused."""
        others = ("from", "topic", "regex", "exclude", "paused")
        return {name: value for name, value in self.to_fields().items() if name not in others}


_SET_BY_COMMANDS: Final = (
    "resume_at",
    "resumed_ms",
    "added_ms",
    "promoted",
    "from_file",
    "is_implicit",
)
GIVEN_FIELDS: Final = {f.name: f.type for f in fields(Rule) if f.name not in _SET_BY_COMMANDS}
"""The type of each field that an operator may give."""
