"""Why a partition is not being mirrored, and what an operator can do about it. Pure.

A problem is stored and sent as the text `Cause: what happened`. Only this module takes such a text
apart, so elsewhere no decision depends on its wording. The numbers in a warning are read by the
module that writes them: `positions.overruns` or `registry.kept_ids`.
"""

import re
from enum import StrEnum
from typing import Final, NamedTuple

from schemas.errors import DwcpError, LogUnavailableError
from schemas.log_trouble import HINT
from streams.mirror.model.seams import TABLES_IN_DOUBT

# Stored warnings have these, so they cannot be reworded.
_CAUSE: Final = re.compile(r"([A-Z]\w*): ")
_DELETE: Final = "; delete "


class Cause(StrEnum):
    """Causes that the mirror finds itself; Kafka's errors go by their `DwcpError.reason`.

    The docstrings are published in docs/reference/status.md, which lists warnings apart.
    """

    RETENTION_OVERRUN = "RetentionOverrun"
    """The source has deleted records before they were copied. `--at earliest` continues at the
    oldest record left."""
    TOPIC_RECREATED = "TopicRecreated"
    """The source topic was deleted and created again. `--at earliest` appends the new topic."""
    LOG_TRUNCATED = "LogTruncated"
    """The source has lost records that were copied already. `--at next` continues where the logs
    diverge. `--at earliest` appends the whole partition again."""
    TARGET_TRUNCATED = "TargetTruncated"
    """The mirror topic has lost its last records. `--at earliest` continues at or before the first
    of them."""
    UNKNOWN_POSITION = "UnknownPosition"
    """The mirror topic holds records, and DWCP cannot tell where they end in the source. `--at
    next` continues at the offset that status names. `--at earliest` appends the whole partition."""
    RECORD_TOO_LARGE = "RecordTooLarge"
    """A record is too large to be copied. `--at next` leaves it out, and `--at earliest` tries
    again."""
    RECORD_REFUSED = "RecordRefused"
    """The mirror topic's settings refuse a record. `--at next` leaves it out, and `--at earliest`
    tries again."""
    CORRUPT_BATCH = "CorruptBatch"
    """A record batch is damaged. `--at next` leaves it out, and `--at earliest` tries again."""

    REFUSED = "Refused"
    """A residency rule forbids the copy, or the copy would form a loop."""
    KAFKA_ACCESS = "KafkaAccess"
    """DWCP lacks a permission in Kafka."""
    TOPIC_MISMATCH = "TopicMismatch"
    """The mirror topic has a setting with which it cannot be a true copy."""

    PROMOTED = "Promoted"
    """The mirror topic has become a normal topic, so nothing is copied into it."""
    FINDING_START = "FindingStart"
    """DWCP is finding the offset at which to begin. A takeover waits until MirrorMaker has stopped.
    """
    NO_MATCHING_TOPIC = "NoMatchingTopic"
    """The rule matches no topic. Check the name, and DWCP's ACLs at the source."""
    SOURCE_TOPIC_MISSING = "SourceTopicMissing"
    """The source does not list a topic that was mirrored. Check the topic, and DWCP's ACLs there.
    """
    NO_LINK = "NoLink"
    """The other region does not answer. See `dwcp status`."""
    NO_NODE = "NoNode"
    """No node works on the partition. See `dwcp status`."""
    NOT_CHECKED = "NotChecked"
    """The source has not answered a check, so the copy's state is unknown. Check its brokers. This
    can also be a warning."""
    NO_PROGRESS = "NoProgress"
    """Records wait, but none is copied. Check the brokers."""
    SLOW_LINK = "SlowLink"
    """Records arrive, but the link or a Kafka quota holds them back."""
    OPEN_TRANSACTION = "OpenTransaction"
    """An open transaction hides the records behind it. End the transaction."""

    DELETES_MAY_BE_MISSING = "DeletesMayBeMissing"
    """Warning: The copy of a compacted topic may keep rows that its source has deleted. Accept
    that, or rebuild."""
    FOREIGN_RECORDS = "ForeignRecords"
    """Warning: Somebody else has written to the mirror topic. Accept that, or rebuild."""
    PARTITION_COUNT_DIFFERS = "PartitionCountDiffers"
    """Warning: The mirror topic has more partitions than its source. Rebuild, because Kafka cannot
    remove them."""
    RECORDS_SKIPPED = "RecordsSkipped"
    """Warning: Records were left out, by `resume --at` or `--on-overrun continue`. Accept that, or
    rebuild."""
    RULE_CONFLICT = "RuleConflict"
    """Warning: Several rules or files claim the topic. Make them agree."""
    SETTING_CORRECTED = "SettingCorrected"
    """Warning: The mirror topic had a setting that may have changed or deleted records. Accept
    that, or rebuild."""
    SETTING_REFUSED = "SettingRefused"
    """Warning: A setting of the source was not copied. Grant DWCP the permission, or correct the
    topic yourself. DWCP itself refuses a setting that could delete your records."""
    ACLS_NOT_COPIED = "AclsNotCopied"
    """Warning: The source's ACLs could not be copied. Grant DWCP the permission, or add them
    yourself."""
    SHORTER_RETENTION = "ShorterRetention"
    """Warning: The mirror topic drops records sooner than its source. Grant DWCP the permission to
    change that, or correct the topic yourself."""
    TARGET_TRIMMED = "TargetTrimmed"
    """Warning: The mirror topic has lost old records that the source still has. Rebuild, or wait
    until the source has dropped them too."""
    TIERED_SOURCE = "TieredSource"
    """Warning: Only the source has tiered storage. Turn it on, or allow disk space for the whole
    history."""
    UNKNOWN_SCHEMA_ID = "UnknownSchemaId"
    """Warning: The source's registry does not list a schema id, so it was copied unchanged. Correct
    the cause, and rebuild."""
    UNREPLICATED_RECORDS = "UnreplicatedRecords"
    """Warning: The old home holds records that never reached the promoted topic. Replay them with a
    failback."""
    WRONG_SCHEMA_ID = "WrongSchemaId"
    """Warning: A schema id was copied unchanged, and the target's registry has a schema of its own
    under that id. Correct the cause, and rebuild."""


# The cause with which a source says that none of its brokers lists topics.
NO_BROKER: Final = LogUnavailableError().reason
# The stored position no longer says what the mirror topic lacks.
POSITION_LOST: Final = frozenset(
    {
        Cause.RETENTION_OVERRUN,
        Cause.TOPIC_RECREATED,
        Cause.LOG_TRUNCATED,
        Cause.TARGET_TRUNCATED,
        Cause.UNKNOWN_POSITION,
    }
)
OFFSETS_INCOMPARABLE: Final = POSITION_LOST - {Cause.RETENTION_OVERRUN}  # so the lag is unknown
# The position is good, but the next record cannot be copied.
BAD_RECORD: Final = frozenset({Cause.RECORD_TOO_LARGE, Cause.RECORD_REFUSED, Cause.CORRUPT_BATCH})
# A whole topic is stopped until a rule, a right or a setting changes.
TOPIC_BLOCKED: Final = frozenset({Cause.REFUSED, Cause.KAFKA_ACCESS, Cause.TOPIC_MISMATCH})
# Warnings about the past. They are stored with the position until an operator clears them.
STORED_WARNINGS: Final = (
    Cause.DELETES_MAY_BE_MISSING,
    Cause.FOREIGN_RECORDS,
    Cause.RECORDS_SKIPPED,
    Cause.SETTING_CORRECTED,
    Cause.UNKNOWN_SCHEMA_ID,
    Cause.UNREPLICATED_RECORDS,
    Cause.WRONG_SCHEMA_ID,
)
# Printed without their cause: scripts match the beginning of the text.
_UNNAMED: Final = frozenset({Cause.REFUSED, Cause.NO_LINK, Cause.NO_MATCHING_TOPIC})


class Problem(NamedTuple):
    """A cause in one word, and what happened.

    Attributes:
        resume_offset: The source offset at which `resume --at next` continues, if there is one.
            An overrun has one only if Kafka Streams had processed all that is gone.
        refill: Completes the advice "delete ...", if a new mirror topic would end the problem.
    """

    cause: str
    text: str
    resume_offset: int | None = None
    refill: str = ""

    @classmethod
    def parse(cls, printed: str) -> "Problem":
        """Read a stored or received text, which `str` gives back. The cause may be empty."""
        match = _CAUSE.match(printed)
        if match is None or match[1] in _UNNAMED:
            return cls("", printed)
        text = printed[match.end() :]
        finding, _, refill = text.partition(_DELETE)
        return cls(match[1], finding if refill else text, refill=refill)

    @classmethod
    def of(cls, error: DwcpError) -> "Problem":
        """Describe an error, without the advice that applies only to DWCP's own topics."""
        return cls(error.reason, str(error).removesuffix(f"; {HINT}"))

    @property
    def needs_decision(self) -> bool:
        """Whether going on could lose or repeat records, so that an operator must choose."""
        return self.cause in POSITION_LOST or self.cause in BAD_RECORD

    @property
    def is_table_doubt(self) -> bool:
        """Whether it warns that a promotion may have left two compacted topics different."""
        return self.cause == Cause.DELETES_MAY_BE_MISSING and self.text.startswith(TABLES_IN_DOUBT)

    def without_refill(self) -> "Problem":
        """Drop the advice to delete the mirror topic: once promoted, that is the live one."""
        return self._replace(refill="")

    def __str__(self) -> str:
        text = f"{self.text}{_DELETE}{self.refill}" if self.refill else self.text
        if not self.cause or self.cause in _UNNAMED:
            return text
        return f"{self.cause}: {text}"


def slow_link(bytes_per_s: int) -> Problem:
    """Return why a partition is behind although records flow."""
    rate = f"{bytes_per_s / 1_000:,.{0 if bytes_per_s >= 10_000 else 1}f} kB/s"  # noqa: PLR2004
    return Problem(Cause.SLOW_LINK, f"the link is slow: it carries about {rate}")


def without_remedy(reason: str) -> str:
    """Shorten a stopped partition's reason for display, by the advice of `remedy`."""
    return reason.partition("; to ")[0]


def remedy(problem: Problem, resume_command: str) -> str:
    """Return the advice for a problem that needs a decision."""
    if problem.cause in BAD_RECORD:
        skipped = "batch" if problem.cause == Cause.CORRUPT_BATCH else "record"
        advice = f"to leave out this {skipped}: `{resume_command} --at next`"
    elif problem.cause != Cause.TARGET_TRUNCATED and problem.resume_offset is not None:
        advice = f"to go on at offset {problem.resume_offset}: `{resume_command} --at next`"
    else:
        advice = f"to go on: `{resume_command} --at earliest`, or latest"
    if problem.cause == Cause.RETENTION_OVERRUN:
        advice += (
            "; to always go on, with a warning: `--on-overrun continue` in the rule, or "
            "`dwcp.on.overrun = continue` in MirrorMaker's file"
        )
    return advice
