"""A MirrorMaker configuration, in a form that remembers what became of each key. Pure."""

import contextlib
import enum
import re
from collections.abc import Iterable, Iterator, Mapping
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any, NamedTuple

from schemas.errors import ConfigError


class Verdict(enum.StrEnum):
    """What became of a key."""

    USED = "used"
    NOT_NEEDED = "not needed"
    REFUSED = "refused"


@dataclass(slots=True, eq=False)
class Setting:
    """One key of a file.

    Attributes:
        note: Why it is refused or not needed, or how its meaning differs here.
        is_warning: The note may surprise whoever wrote the key.
        unresolved: Each `${provider:...}` in the value that could not be looked up, and why.
        origin: Its file or connector, if several were read.
        name: What a connector would call it, if that is not `key`.
        is_secret: The translation names an environment variable for it, or for a part of it.
        slip: How to mend a backslash that is the likely cause of any refusal.
        line: Where the file has it; 0 for a setting that the file only implies.
        provider_files: The files that its `${provider:...}` variables were read from.
    """

    key: str
    value: str = field(repr=False)
    verdict: Verdict = Verdict.NOT_NEEDED
    note: str = ""
    is_warning: bool = False
    unresolved: dict[str, str] = field(default_factory=dict, repr=False)
    origin: str = ""
    name: str = ""
    is_secret: bool = False
    slip: str = ""
    line: int = 0
    provider_files: list[Path] = field(default_factory=list)

    @property
    def label(self) -> str:
        """How lists of keys call it."""
        return f"{self.origin}: {self.key}" if self.origin else self.key

    @property
    def place(self) -> str:
        """How warnings and refusals call it."""
        line = f"line {self.line}" if self.line else ""
        return ": ".join(filter(None, (self.origin, line, self.key)))

    def refuse(self, why: str) -> None:
        """Mark it as one that DWCP cannot follow."""
        if self.slip:
            why += f"; {self.slip}"
        elif re.search(r"\s#", self.value):
            why += "; a comment needs a line of its own"
        self.verdict, self.note, self.is_warning = Verdict.REFUSED, why, False

    def warn(self, text: str) -> None:
        """Say how its effect may differ from what its author expects."""
        earlier = self.note if self.is_warning else ""
        if self.verdict is not Verdict.REFUSED and text not in earlier:
            self.note, self.is_warning = "; ".join(filter(None, (earlier, text))), True


@contextlib.contextmanager
def refusals_first(settings: Iterable[Setting]) -> Iterator[None]:
    """Drop a ConfigError if a key is refused, since that is its likely cause."""
    try:
        yield
    except ConfigError:
        if not any(setting.verdict is Verdict.REFUSED for setting in settings):
            raise


def missing_key(key: str, remedy: str) -> ConfigError:
    """Return the error for a key that the file lacks, and that so has no value to show."""
    error = ConfigError(key, None, remedy)
    error.args = (f"{key} is missing: {remedy}",)
    return error


def cut(value: str) -> str:
    """Return a value's first word: what follows may be another key with its password."""
    word = re.split(r"[\s=]|(?<=password):|(?<=secret):", value[:100], maxsplit=1)[0]
    return word if word == value else f"{word} ..."


def shown(value: str) -> str:
    """Return a value for a message."""
    return repr(cut(value))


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

    def without(self, pattern: str) -> "Scope":
        """Return the settings whose names do not match a regular expression."""
        items = self.settings.items()
        return Scope({name: s for name, s in items if not re.fullmatch(pattern, name)})

    def renamed(self, names: Mapping[str, str]) -> "Scope":
        """Return only these settings, under their new names."""
        return Scope({new: self.settings[old] for old, new in names.items() if old in self})

    def label(self, name: str) -> str:
        """Return how messages call a key, or something else of this file."""
        if name in self:
            return self.settings[name].place
        origin = next((s.origin for s in self.settings.values() if s.origin), "")
        return Setting(name, "", origin=origin).label

    def spelled(self, name: str) -> str:
        """Like `label`, but a missing key gets the prefix that the file gives to its neighbours."""
        prefixes = (s.key.removesuffix(n) for n, s in self.settings.items() if s.key.endswith(n))
        return self.label(name if name in self else next(prefixes, "") + name)

    def peek(self, name: str, default: str = "") -> str:
        """Return a value without marking it as used."""
        return self.settings[name].value if name in self else default

    def servers(self, name: str = "bootstrap.servers") -> set[str]:
        """Return the addresses of a list, for comparisons."""
        return {*re.sub(r"\b\w+://|,", " ", self.peek(name).lower()).split()}

    def text(self, name: str, default: str = "") -> str:
        """Read a string."""
        setting = self.settings.get(name)
        if setting is None:
            return default
        if setting.verdict is Verdict.NOT_NEEDED:
            setting.verdict = Verdict.USED
        return setting.value

    def topic(self, name: str, default: str = "") -> str:
        """Read a topic's name."""
        value = self.text(name, default)
        if re.fullmatch(r"[A-Za-z0-9._-]{0,249}", value):
            return value
        self.refuse(name, f"{shown(value)} is no topic name: use letters, digits, `.`, `_` and `-`")
        return default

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
        self.refuse(name, f"{shown(value)} is not one of {', '.join(choices)}")
        return choices[0]

    def flag(self, name: str, *, default: bool) -> bool:
        """Read a boolean."""
        return self.choice(name, str(default).lower(), str(not default).lower()) == "true"

    def number(self, name: str, default: int) -> int:
        """Read an integer."""
        value = self.text(name, str(default))
        if re.fullmatch(r"[+-]?[0-9]{1,19}", value):
            return int(value)
        self.refuse(name, f"{shown(value)} is not a whole number")
        return default

    def refuse(self, name: str, why: str) -> None:
        """Mark a setting as one that DWCP cannot follow."""
        self.settings[name].refuse(why)

    def warn(self, name: str, text: str) -> None:
        """Say how a setting's effect may differ from what its author expects."""
        self.settings[name].warn(text)

    def leave_out(self, name: str, why: str) -> None:
        """Explain all settings at once, with one warning at `name`."""
        for setting in self.settings.values():
            setting.note = setting.note or why
        self.warn(name, why)


def producer_id(connector: Scope) -> Scope:
    """Return the `client.id` of a connector's own producers, which holds for the target."""
    keys = ("producer.client.id", "target.producer.client.id")
    return connector.renamed(dict.fromkeys(keys, "client.id"))


class Spelling(NamedTuple):
    """How messages call a cluster's keys, which each kind of file spells differently."""

    alias: str
    brokers: str
    login_prefix: str


@dataclass(frozen=True, slots=True)
class Cluster:
    """One end of a flow. `client` is set where the login is not written as Java properties."""

    alias: str
    settings: Scope
    spelling: Spelling
    client: dict[str, Any] | None = None


@dataclass(frozen=True, slots=True)
class Flow:
    """One enabled direction.

    Attributes:
        connector: The settings of its three connectors.
        consumer: Those that MirrorMaker passes only to the consumer of the source.
        offsets_topic: Where MirrorMaker keeps its positions, unless that is its default.
        key_prefix: What begins its own keys, in a file for `connect-mirror-maker.sh`.
        is_connector: It ran in Kafka Connect, where a pair of clusters may have several.
        is_strimzi: It is from a Strimzi resource.
    """

    source: Cluster
    target: Cluster
    connector: Scope
    consumer: Scope
    offsets_topic: str = ""
    key_prefix: str = ""
    is_connector: bool = False
    is_strimzi: bool = False

    @property
    def name(self) -> str:
        """As MirrorMaker calls it."""
        return f"{self.source.alias}->{self.target.alias}"
