"""A MirrorMaker configuration, in a form that remembers what became of each key. Pure."""

import enum
import re
from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field
from typing import Any


class Verdict(enum.StrEnum):
    """What became of a key."""

    USED = "used"
    NOT_NEEDED = "not needed"
    REFUSED = "refused"


@dataclass(slots=True, eq=False)
class Setting:
    """One key of the file.

    Attributes:
        note: Why it is refused or not needed, or how its meaning differs here.
        is_warning: The note may surprise whoever wrote the key.
        unresolved: Why a `${provider:...}` in the value could not be looked up.
    """

    key: str
    value: str = field(repr=False)
    verdict: Verdict = Verdict.NOT_NEEDED
    note: str = ""
    is_warning: bool = False
    unresolved: str = ""


class Scope:
    """The settings that apply to one cluster or flow, without their prefixes.

    Reading a setting marks it as used. A wrong value is marked as refused and reads as the default,
    so that one pass finds all problems.
    """

    def __init__(self, settings: Mapping[str, Setting] | None = None) -> None:
        self.settings = dict(settings or {})

    @classmethod
    def of(cls, values: Iterable[tuple[str, str]]) -> "Scope":
        """Return the scope of a whole file."""
        return cls({key: Setting(key, value) for key, value in values})

    def __or__(self, overrides: "Scope") -> "Scope":
        return Scope(self.settings | overrides.settings)

    def __contains__(self, name: str) -> bool:
        return name in self.settings

    def under(self, prefix: str) -> "Scope":
        """Return the settings that have a prefix, without it."""
        items = self.settings.items()
        return Scope({name[len(prefix) :]: s for name, s in items if name.startswith(prefix)})

    def matching(self, pattern: str) -> "Scope":
        """Return the settings whose names match a regular expression."""
        return Scope({name: s for name, s in self.settings.items() if re.fullmatch(pattern, name)})

    def renamed(self, names: Mapping[str, str]) -> "Scope":
        """Return only these settings, under their new names."""
        return Scope({new: self.settings[old] for old, new in names.items() if old in self})

    def text(self, name: str, default: str = "") -> str:
        """Read a string."""
        setting = self.settings.get(name)
        if setting is None:
            return default
        if setting.verdict is Verdict.NOT_NEEDED:
            setting.verdict = Verdict.USED
        return setting.value

    def items(self, name: str, default: str = "") -> list[str]:
        """Read a comma-separated list. The comma of a repetition such as `{1,3}` is kept."""
        parts = (part.strip() for part in re.split(r",(?!\d*\})", self.text(name, default)))
        return [*dict.fromkeys(filter(None, parts))]

    def choice(self, name: str, *choices: str) -> str:
        """Read one of several words, in any case; the first is the default."""
        value = self.text(name, choices[0])
        for choice in choices:
            if choice.lower() == value.lower():
                return choice
        self.refuse(name, f"{value[:40]!r} is not one of {', '.join(choices)}")
        return choices[0]

    def flag(self, name: str, *, default: bool) -> bool:
        """Read a boolean."""
        return self.choice(name, str(default).lower(), str(not default).lower()) == "true"

    def number(self, name: str, default: int) -> int:
        """Read an integer."""
        value = self.text(name, str(default))
        if re.fullmatch(r"[+-]?[0-9]{1,19}", value):
            return int(value)
        self.refuse(name, f"{value[:40]!r} is not a whole number")
        return default

    def refuse(self, name: str, why: str) -> None:
        """Mark a setting as one that DWCP cannot follow."""
        setting = self.settings[name]
        if re.search(r"\s#", setting.value):
            why += "; a comment needs a line of its own"
        setting.verdict, setting.note = Verdict.REFUSED, why

    def warn(self, name: str, text: str) -> None:
        """Say how a setting's effect may differ from what its author expects."""
        setting = self.settings[name]
        if setting.verdict is not Verdict.REFUSED and text not in setting.note:
            setting.note, setting.is_warning = "; ".join(filter(None, (setting.note, text))), True


@dataclass(frozen=True, slots=True)
class Cluster:
    """One end of a flow. `client` is set where the login is not written as Java properties."""

    alias: str
    settings: Scope
    client: dict[str, Any] | None = None


@dataclass(frozen=True, slots=True)
class Flow:
    """One enabled direction.

    Attributes:
        connector: The settings of its three connectors.
        consumer: Those that MirrorMaker passes only to the consumer of the source.
        offsets_topic: Where MirrorMaker keeps its positions, unless that is its default.
    """

    source: Cluster
    target: Cluster
    connector: Scope
    consumer: Scope
    offsets_topic: str = ""
