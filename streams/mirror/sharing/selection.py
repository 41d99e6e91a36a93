"""Who copies a partition when the processes of one consumer group have different files. Pure.

With equal files, partition number n goes to share n modulo the number of shares. A process whose
file does not select the topic passes its partitions on to those whose files do. If these disagree
on how to mirror it, the file of the longest-running process counts.

Two processes of one group generation do not fence each other, so all must reach the same answer.
It therefore rests on the files alone, which cannot change within a generation.
"""

import base64
import hashlib
import json
import zlib
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import replace
from functools import cached_property
from typing import Final, NamedTuple

from streams.mirror.rules.naming import target_name
from streams.mirror.rules.rule import Rule
from streams.mirror.rules.rules import RuleIndex
from streams.mirror.rules.stored import read_rule

_LABEL: Final = "file:"
_BYTES_MAX: Final = 64 << 20


class Selection:
    """What a process's file selects.

    Args:
        rules: Those of the file.
        flows: For each source that is read directly, the rest of what the file says about it.
    """

    def __init__(self, rules: Iterable[Rule], flows: Mapping[str, str]) -> None:
        self.rules = sorted(rules, key=lambda rule: rule.key)
        self.flows = flows
        sources = {rule.source for rule in self.rules}
        self._indexes = {s: RuleIndex(r for r in self.rules if r.source == s) for s in sources}

    @classmethod
    def decode(cls, text: str) -> "Selection":
        """Read `encoded`; raises ValueError."""
        try:
            content = zlib.decompressobj().decompress(base64.b64decode(text), _BYTES_MAX)
        except zlib.error as error:
            raise ValueError(str(error)) from None
        rules, flows = json.loads(content)
        return cls(map(read_rule, rules), flows)

    @cached_property
    def encoded(self) -> str:
        """Compressed, because each rule of a long list repeats the exclusions."""
        return base64.b64encode(zlib.compress(self._content)).decode()

    @cached_property
    def digest(self) -> str:
        """Equal for equal selections."""
        return hashlib.sha256(self._content).hexdigest()[:16]

    @property
    def _content(self) -> bytes:
        return json.dumps([[r.to_json() for r in self.rules], self.flows], sort_keys=True).encode()

    def rule_for(self, source: str, topic: str) -> Rule | None:
        """Return the rule that selects a topic."""
        return self._indexes[source].rule_for(topic) if source in self._indexes else None


class Label(NamedTuple):
    """What a process tells its group. It travels as a role, where 0.8.0 looks for it."""

    started_ms: int
    digest: str

    def __str__(self) -> str:
        return f"{_LABEL}{self.started_ms}:{self.digest}"

    @classmethod
    def among(cls, roles: Iterable[str]) -> "Label":
        """Find it among a member's roles. Every node that runs the mirror has one."""
        for role in roles:
            started_ms, _, digest = role.removeprefix(_LABEL).partition(":")
            if role.startswith(_LABEL) and started_ms.isdecimal():
                return cls(int(started_ms), digest)
        raise ValueError(f"no label among the roles {sorted(roles)}")


class Worker(NamedTuple):
    """A process with a share."""

    node: str
    label: Label
    selection: Selection


class Copiers(NamedTuple):
    """The processes that copy one topic, by their share numbers.

    Attributes:
        willing: Those that copy it; they take the partitions of all others.
        conflict: Says which files disagree about the topic, and what follows.
    """

    total: int
    willing: Sequence[int]
    conflict: str = ""

    def owner(self, number: int) -> int | None:
        """Return the share that copies the partition with this number in the `TopicOrder`."""
        share = number % self.total
        if share in self.willing:
            return share
        return self.willing[number // self.total % len(self.willing)] if self.willing else None


def find_copiers(workers: Sequence[Worker], source: str, topic: str) -> Copiers:
    """Decide who copies a topic. If no file selects it, all do: a command's rule may."""
    selecting = sorted(
        (worker.label, share)
        for share, worker in enumerate(workers)
        if worker.selection.rule_for(source, topic)
    )
    if not selecting:
        return Copiers(len(workers), range(len(workers)))
    senior = selecting[0][1]
    differences = {
        share: _differences(workers[senior], workers[share], source, topic)
        for _, share in selecting
    }
    conflict = next(
        (
            f"the files of {workers[senior].node} and {workers[share].node} both select {topic}, "
            f"but differ in {', '.join(names)}; that of {workers[senior].node} counts while it runs"
            for share, names in differences.items()
            if names
        ),
        "",
    )
    willing = sorted(share for share, names in differences.items() if not names)
    return Copiers(len(workers), willing, conflict)


def _differences(first: Worker, second: Worker, source: str, topic: str) -> list[str]:
    def options(worker: Worker) -> dict[str, object]:
        rule = worker.selection.rule_for(source, topic)
        assert rule is not None, "it selects the topic"
        named = replace(rule, rename=target_name(rule, topic), same_name=False)
        flow = worker.selection.flows.get(source, "")
        return named.options() | {"source brokers, groups or checkpoints": flow}

    theirs = options(second)
    return [name for name, value in options(first).items() if theirs[name] != value]
