"""Answers about the consensus logs of services."""

from typing_extensions import TypedDict

from streams.web.answers.common import Error


class LogName(TypedDict):
    """A log, and the region that writes it."""

    log: str
    origin: str


class Logs(TypedDict):
    """The logs that this region holds."""

    logs: list[LogName]


class _Summary(TypedDict):
    topic: str
    first_index: int
    last_index: int
    last_term: int | None
    checksum: str
    ignored_records: int


class LogEntry(TypedDict):
    """An entry; `data` is base64."""

    term: int
    index: int
    data: str


class LogPage(LogName, _Summary):
    """Consecutive entries. More follow while `next_index` is at most `last_index`."""

    entries: list[LogEntry]
    previous_term: int | None
    next_index: int


class Appended(LogName, _Summary):
    """The entries are stored here; `appended` counts those that were new."""

    appended: int
    held_by: list[str]
    pending: dict[str, str]
    """The other target regions, each with the reason"""


class AppendDryRun(TypedDict):
    """The entries are valid, and would go to these regions."""

    log: str
    regions: list[str]
    dry_run: bool


class LogMismatchError(Error, _Summary):
    """`StaleTerm`, `IndexGap` or `EntryMismatch`: nothing is stored."""


class UnconfirmedError(Error, Appended):
    """`NotYet`: stored here, but confirmed by too few regions."""


class LogReplica(TypedDict):
    """What a region holds of a log; null if it cannot tell."""

    last_index: int | None
    holds_all: bool | None
    reason: str


class LogReplicas(LogName, _Summary):
    """A log at its origin, and in each target region."""

    regions: dict[str, LogReplica]
