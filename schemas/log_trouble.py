"""Errors of logs that are not what they were; the rest of the tree is in `schemas.errors`."""

from typing import Final

from schemas.errors import DwcpError

HINT: Final = "`dwcp topics --help` lists the ways out"
TRUNCATED: Final = "LogTruncated"  # the reason of every log that has lost its end


class LogTroubleError(DwcpError):
    """A partition's log is not what it was: nothing of it goes on before a human has decided.

    The ways out are in docs/recovery/state.md.
    """

    def __init__(self, topic: str, partition: int, text: str) -> None:
        hint = "" if HINT in text else f"; {HINT}"
        super().__init__(f"{topic}/{partition}: {text}{hint}")
        self.topic = topic
        self.partition = partition


class LogTruncatedError(LogTroubleError):
    """The log ends before what we have seen of it: its end was lost."""

    def __init__(self, topic: str, partition: int, seen: int, end: int) -> None:
        text = f"its end offset is {end}, but it had reached {seen}"
        super().__init__(topic, partition, text)
        self.end = end


class LogRewrittenError(LogTroubleError):
    """The log lost its end and has grown again, so offsets that we have seen hold other records."""

    def __init__(self, topic: str, partition: int, diverged_at: int) -> None:
        text = f"a leader election lost already applied records from offset {diverged_at} on"
        super().__init__(topic, partition, text)

    @property
    def reason(self) -> str:
        """The same as for a log that is still short: cause and remedy are the same."""
        return TRUNCATED


class LogForkedError(LogTroubleError):
    """An origin's log has two histories: a region holds a record that another copy lacks."""

    def __init__(
        self, topic: str, partition: int, offset: int, origin: str, reader: str, via: str = ""
    ) -> None:
        text = (
            f"{reader} has a record of {origin} at offset {offset} that {via or origin} does not: "
            f"the Kafka of {origin} was restored from a backup, or lost records. Stop the writers "
            f"of {origin}, and compare the two histories with `dwcp topics salvage --dry-run`"
        )
        super().__init__(topic, partition, text)

    @property
    def reason(self) -> str:
        """The same as for any log that has lost its end, so that the same alerts fire."""
        return TRUNCATED


class CorruptLogError(LogTroubleError):
    """A record batch of the log is damaged."""


class RetentionOverrunError(LogTroubleError):
    """The log begins behind where we, or a peer, have to go on: records are gone unread."""

    def __init__(self, topic: str, partition: int, wanted: int, start: int) -> None:
        text = (
            f"it starts at offset {start}, but {wanted} is needed: {start - wanted:,} offsets are "
            "gone"
        )
        super().__init__(topic, partition, text)


class TopicRecreatedError(LogTroubleError):
    """The topic was deleted and made again: its offsets mean other records now."""

    def __init__(self, topic: str, partition: int, known: str, found: str) -> None:
        super().__init__(topic, partition, f"its topic id is {found}, but was {known}")


class ForeignSnapshotError(LogTroubleError):
    """Another region's node wrote the snapshot, so its offsets mean another log."""

    def __init__(self, topic: str, partition: int, author: str, region: str) -> None:
        text = (
            f"its snapshot was written by region {author}, not by {region}. Correct the bootstrap "
            f"servers of {author}'s nodes. Then stop those of {region}, delete {topic}, and start "
            "them: they rebuild it from the log"
        )
        super().__init__(topic, partition, text)


class LogStoppedError(LogTroubleError):
    """Trouble that was found earlier, by this node or another: an operator has not decided yet."""

    def __init__(self, partition: int, found: dict[str, str]) -> None:
        topic, text = found.get("topic", ""), found.get("text", "")
        super().__init__(topic, partition, text.removeprefix(f"{topic}/{partition}: "))
        self._reason = found.get("reason", "LogStopped")

    @property
    def reason(self) -> str:
        """Name what was found."""
        return self._reason


class PartitionCountChangedError(LogTroubleError):
    """Somebody added partitions to a topic, and changes that were spread over them wait."""

    def __init__(self, topic: str, partition: int, configured: int, found: int) -> None:
        text = (
            f"{found} partitions, state.partition_count is {configured}: some changes wait in "
            "wrong partitions. Run `dwcp deadletter replay --reason WrongPartition`"
        )
        super().__init__(topic, partition, text)
