"""Decides which region's value of a key holds, by the versions that a failover has noted. Pure.

The lost region is the keys' *home*, and the survivor has them *away*. Versions only rise, so a key
has changed exactly if its version differs from the noted one. An absent key has the version 0.
The notes hold hashes instead of names, which may have to be erased, and no values.
"""

import base64
import hashlib
import json
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from enum import Enum, StrEnum, auto
from typing import Any, Final, NamedTuple, Self

from dwcp.client.key_dump import is_same_value
from streams.consensus.views import DumpedGroup

_UNKNOWN: Final = "-"


class Versioned(NamedTuple):
    """A key's content in one region."""

    value: Any
    version: int


ABSENT: Final = Versioned(None, 0)


class Snapshot(NamedTuple):
    """A region's keys.

    Attributes:
        ended: Those deleted since the indexes that were asked for.
        allowed_regions: By key-space, if the region's residency rules restrict it.
    """

    groups: Sequence[DumpedGroup]
    keys: Mapping[str, Versioned]
    ended: frozenset[str] = frozenset()
    allowed_regions: Mapping[str, Sequence[str]] = {}

    @property
    def logs(self) -> list[list[int]]:
        """The epoch and the revision of each group."""
        return [[group["epoch_us"], group["revision"]] for group in self.groups]

    @property
    def moved_spaces(self) -> set[str]:
        """The key-spaces that are not regional there, as `space_of` names them."""
        return {f"{space}/" for group in self.groups for space in group["moved_spaces"]}

    def continues(self, logs: Sequence[Sequence[int]]) -> bool:
        """Tell whether its log is an earlier one, and has lost nothing. Else no version tells."""
        if not logs:
            return True
        return len(self.groups) == len(logs) and all(
            group["epoch_us"] == epoch_us and group["revision"] >= revision
            for group, (epoch_us, revision) in zip(self.groups, logs, strict=True)
        )

    def get(self, key: str) -> Versioned:
        """Return a key's content, or `ABSENT`."""
        return self.keys.get(key, ABSENT)


class Claim(StrEnum):
    """What the survivor's key of a name is."""

    COPY = "c"
    LOADING = "l"  # a copy that may not have been created yet
    IN_DOUBT = "d"  # a copy that was either never created, or deleted since
    SHARED = "s"  # its own, which had the same value
    RIVAL = "r"  # its own, with another value
    KEPT = "k"  # a rival that the operator has chosen

    @property
    def is_own(self) -> bool:
        """Whether the survivor had the key before, so that it stays there."""
        return self in (Claim.SHARED, Claim.RIVAL, Claim.KEPT)


class Base(NamedTuple):
    """The versions from which both regions went on. Without `away`, it has changed there."""

    claim: Claim
    home: int
    away: int | None


class Verdict(Enum):
    """Whose content holds."""

    EQUAL = auto()
    HOME = auto()
    AWAY = auto()
    CONFLICT = auto()


def digest_of(name: str) -> str:
    """Return what stands for a key, or for `SPACE/`, in the notes."""
    return base64.b64encode(hashlib.sha256(name.encode()).digest()[:12]).decode()


def space_of(key: str) -> str:
    """Return a key's key-space with its slash."""
    return key.partition("/")[0] + "/"


@dataclass(slots=True)
class KeyNotes:
    """What the record holds of keys.

    Attributes:
        bases: By `digest_of` the key.
        spaces: Likewise, the key-spaces that only the lost region had.
        home_logs: `Snapshot.logs` at home, as of `bases`; `away_logs` in the survivor.
        away_indexes: The last entry of each group of the survivor, before the last load.
    """

    bases: dict[str, Base] = field(default_factory=dict)
    spaces: set[str] = field(default_factory=set)
    home_logs: list[list[int]] = field(default_factory=list)
    away_logs: list[list[int]] = field(default_factory=list)
    away_indexes: list[int] = field(default_factory=list)

    @classmethod
    def from_rows(cls, rows: Sequence[str]) -> Self:
        """Read what `rows` has returned."""
        notes = cls()
        for row in rows[:-1]:
            match row.split():
                case [space]:
                    notes.spaces.add(space)
                case [key, claim, home, away]:
                    version = None if away == _UNKNOWN else int(away, 16)
                    notes.bases[key] = Base(Claim(claim), int(home, 16), version)
        if rows:
            logs = json.loads(rows[-1])
            notes.home_logs, notes.away_indexes = logs["home"], logs["away"]
            notes.away_logs = logs["away_logs"]
        return notes

    def rows(self) -> Iterator[str]:
        """Yield them for the record."""
        yield from sorted(self.spaces)
        for key, (claim, home, away) in sorted(self.bases.items()):
            yield f"{key} {claim} {home:x} {_UNKNOWN if away is None else format(away, 'x')}"
        logs = {"home": self.home_logs, "away": self.away_indexes, "away_logs": self.away_logs}
        yield json.dumps(logs)

    @property
    def is_loading(self) -> bool:
        """Whether a load has begun, and its end was not noted."""
        return any(base.claim is Claim.LOADING for base in self.bases.values())

    def of(self, key: str) -> Base | None:
        """Return a key's base."""
        return self.bases.get(digest_of(key))

    def note(self, key: str, base: Base) -> None:
        """Set it."""
        self.bases[digest_of(key)] = base

    def note_home(self, home: Snapshot) -> None:
        """Remember which log the bases' versions are of."""
        self.home_logs = home.logs

    def continues(self, home: Snapshot) -> bool:
        """Tell whether the log at home is the noted one, and has lost nothing."""
        return home.continues(self.home_logs)

    def count_changes(self, home: Snapshot) -> int:
        """Count the keys that were written or deleted at home since they were noted."""
        versions = {digest_of(key): content.version for key, content in home.keys.items()}
        changed = sum(versions.get(key, 0) != base.home for key, base in self.bases.items())
        if home.logs == self.home_logs:  # so any others were left out on purpose
            return changed
        return changed + len(versions.keys() - self.bases.keys())

    def note_deletes(self, remaining: Iterable[str]) -> None:
        """Note that the deletes at home are seen, of all keys that neither region has left."""
        for key in self.bases.keys() - {*map(digest_of, remaining)}:
            self.bases[key] = self.bases[key]._replace(home=0)

    def settle(self, away: Snapshot) -> None:
        """Find out from the survivor's log what has become of an interrupted load."""
        created = {*map(digest_of, (*away.keys, *away.ended))}
        is_known = bool(away.groups) and all(group["knows_ended"] for group in away.groups)
        for key, base in [*self.bases.items()]:
            if base.claim is not Claim.LOADING:
                continue
            if key in created:
                self.bases[key] = base._replace(claim=Claim.COPY)
            elif is_known:
                del self.bases[key]
            else:
                self.bases[key] = base._replace(claim=Claim.IN_DOUBT)


def judge(  # noqa: PLR0911 - one for each rule
    base: Base | None,
    home: Versioned,
    away: Versioned,
    *,
    is_continued: bool,
    is_clearing: bool,
    is_away_continued: bool = True,
) -> Verdict:
    """Let one side's change or delete win, and leave the rest to the operator.

    Args:
        base: None if neither region had the key at the failover.
        home: The key there.
        away: The key in the survivor.
        is_continued: See `KeyNotes.continues`.
        is_clearing: A failback has begun to delete the copies, so an absent one means nothing.
        is_away_continued: The survivor still has the log into which the key was loaded.
    """
    if is_same_value(home.value, away.value):
        return Verdict.EQUAL
    base = base or Base(Claim.COPY, 0, 0)
    if base.claim is Claim.IN_DOUBT and away is ABSENT:
        return Verdict.CONFLICT
    if is_clearing and away is ABSENT and not base.claim.is_own:
        return Verdict.HOME
    if base.home and not is_continued:
        return Verdict.AWAY if home is ABSENT else Verdict.CONFLICT
    if base.away != 0 and not is_away_continued:
        return Verdict.HOME if away is ABSENT else Verdict.CONFLICT
    if away.version == base.away:
        return Verdict.HOME
    is_rival = base.claim in (Claim.RIVAL, Claim.KEPT)  # either region's service may have written
    return Verdict.AWAY if home.version == base.home and not is_rival else Verdict.CONFLICT
