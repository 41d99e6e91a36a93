"""The last text of each entity. Both ends change it alike, so nothing about forgetting travels.

A text is held as edits of a template, which is the first text with the same punctuation: a fleet's
documents then take about a quarter of their size. A full cache admits an entity only in place of
one that has been idle for long. Evicting the least recently used would leave no hit at all when a
larger fleet reports in turn.

Both ends count the steps by which the entries change. The sender also keeps what its last steps
overwrote, so that it can go back to where the receiver stood when a connection broke.
"""

import enum
from collections import deque
from typing import Final, NamedTuple

from transport.hde.kernel.columns import MASK, Reader, Writer
from transport.hde.kernel.edits import Script, read_edits, write_edits

TEMPLATES: Final = 4_093  # numbered from 1
ENTRY_BYTES: Final = 48  # what C needs beside an entry's name and text
_PACKED_BYTES_MIN: Final = 96
_TEMPLATE_SHARE: Final = 8  # templates take at most an eighth
_ELDERS: Final = 256  # the first entries give new templates, for young entities are deleted sooner
_CLOCK_MASK: Final = (1 << 32) - 1


class Entry(NamedTuple):
    """An entity; with a template of 0, `stored` is the text itself."""

    name: bytes
    stored: bytes
    template: int
    used_at: int

    @property
    def size_bytes(self) -> int:
        """What it counts against the budget."""
        return ENTRY_BYTES + len(self.name) + len(self.stored)


_BLANK: Final = Entry(b"", b"", 0, 0)


class Source(NamedTuple):
    """The entry whose text became a template, and the count of steps at that moment."""

    name: bytes
    step_count: int


class StepKind(enum.Enum):
    """What happened to an entry."""

    ADDED = enum.auto()
    REPLACED = enum.auto()
    REMOVED = enum.auto()


class Step(NamedTuple):
    """One change of the entries, with what it takes to undo it."""

    old: Entry
    number: int
    kind: StepKind


class Journal:
    """The last steps, and the count of all."""

    def __init__(self) -> None:
        self.steps: deque[Step] = deque()
        self.size_bytes = self.step_count = 0

    def note(self, step: Step) -> None:
        """Add a step."""
        self.steps.append(step)
        self.size_bytes += step.old.size_bytes
        self.step_count += 1

    def pop(self) -> Step:
        """Take the last step back."""
        self.size_bytes -= self.steps[-1].old.size_bytes
        self.step_count -= 1
        return self.steps.pop()

    def blank(self) -> None:
        """Forget the texts; undoing one of these steps then leaves a blank entry."""
        self.steps = deque(step._replace(old=_BLANK) for step in self.steps)
        self.size_bytes = len(self.steps) * ENTRY_BYTES

    def trim(self, step_count: int = 0, size_bytes_max: int = 0) -> None:
        """Forget the steps up to a count, and more until the rest is small enough."""
        wanted_count = self.step_count - step_count
        while self.steps and (len(self.steps) > wanted_count or self.size_bytes > size_bytes_max):
            self.size_bytes -= self.steps.popleft().old.size_bytes


def _unpack(entry: Entry, templates: dict[int, bytes]) -> bytes:
    if not entry.template:
        return entry.stored
    stored = Reader(entry.stored)
    return read_edits(templates[entry.template], Script(*[stored] * 4), MASK)


def _has_bit(bits: bytes, number: int) -> bool:
    return bool(bits[number // 8] >> number % 8 & 1)


def template_for(text: bytes) -> int:
    """Return the number of the template that a text probably resembles."""
    marks = text.count(b'"') + 67 * text.count(b",") + 1_031 * text.count(b"{")
    return 1 + (marks + 257 * len(text).bit_length()) % TEMPLATES


class Cache:
    """Entries by number, within a budget."""

    def __init__(self) -> None:
        self.entries: list[Entry] = []
        self.numbers: dict[bytes, int] = {}
        self.templates: dict[int, bytes] = {}
        self.sources: dict[int, Source] = {}  # by template; only the sender needs them
        self.journal = Journal()
        self.size_bytes = 0
        self._template_bytes = self._budget_bytes = self._clock = self._dice = 0

    def limit(self, budget_bytes: int) -> None:
        """Set the budget, and forget the newest entities until it is kept."""
        self._budget_bytes = budget_bytes
        while self.size_bytes > budget_bytes and self.entries:
            self._remove(len(self.entries) - 1)
        if self.size_bytes > budget_bytes:
            self.templates.clear()
            self.sources.clear()
            self.size_bytes = self._template_bytes = 0
            self.journal.trim()  # its entries need the templates

    def text(self, number: int) -> bytes:
        """Return an entity's last text."""
        return _unpack(self.entries[number], self.templates)

    def keep(self, number: int | None, name: bytes, text: bytes) -> None:
        """Remember the text of an entity, which has no number if it is new, if there is room."""
        self._clock = (self._clock + 1) & _CLOCK_MASK
        template = 0 if number is None else self.entries[number].template
        entry = Entry(name, *self._pack(text, template or self._template(name, text)), self._clock)
        if number is None:
            if self.size_bytes + entry.size_bytes > self._budget_bytes:
                self._evict_if_idle()
            if self.size_bytes + entry.size_bytes <= self._budget_bytes:
                self.journal.note(Step(_BLANK, len(self.entries), StepKind.ADDED))
                self.numbers[name] = len(self.entries)
                self.entries.append(entry)
                self.size_bytes += entry.size_bytes
            return
        self.size_bytes += entry.size_bytes - self.entries[number].size_bytes
        self.journal.note(Step(self.entries[number], number, StepKind.REPLACED))
        self.entries[number] = entry
        if self.size_bytes > self._budget_bytes:
            self._remove(number)

    def rewind(self, step_count: int) -> bool:
        """Restore the entries of an earlier moment; False if the journal does not reach it."""
        journal, entries = self.journal, self.entries
        if not 0 <= journal.step_count - step_count <= len(journal.steps):
            return False
        self.sources = {
            template: source
            for template, source in self.sources.items()
            if source.step_count < step_count  # the receiver may lack a later template
        }
        while journal.step_count > step_count:
            old, number, kind = journal.pop()
            if kind is StepKind.ADDED:
                entries.pop()
            elif kind is StepKind.REPLACED:
                entries[number] = old
            else:
                entries.append(old)
                entries[-1], entries[number] = entries[number], old
        self.numbers = {entry.name: number for number, entry in enumerate(entries)}
        self.size_bytes = self._template_bytes + sum(entry.size_bytes for entry in entries)
        return True

    def names(self) -> list[bytes]:
        """Return the name of each entry, then of each template's source; empty if it must go."""
        sources = map(self.sources.get, range(1, TEMPLATES + 1))
        return [named.name if named else b"" for named in (*self.entries, *sources)]

    def sweep(self, kept: bytes, budget_bytes: int) -> None:
        """Keep those of `names` whose bit is set, lowest bit first. Both ends are alike afterwards.

        Only the entries that lose their template are packed again, or all if no template stays.
        """
        if len(kept) != (len(self.entries) + TEMPLATES + 7) // 8:
            raise ValueError("it has not one bit for each name")
        dropped = self._drop_templates(kept)
        packs_all = not self.templates
        self.journal.blank()
        self.size_bytes, self._clock = self._template_bytes, 0
        self._budget_bytes, self._dice = budget_bytes, self.journal.step_count
        for number, elder in enumerate(self.entries[:_ELDERS]):
            stays = _has_bit(kept, number) and elder is not _BLANK
            if stays and (packs_all or elder.template in dropped):
                self._template(elder.name, _unpack(elder, dropped))
        for number in reversed(range(len(self.entries))):
            old = self.entries[number]
            entry = old if _has_bit(kept, number) else _BLANK
            if entry is not _BLANK and (packs_all or old.template in dropped):
                text = _unpack(old, dropped)
                template = self._template(old.name, text)
                entry = Entry(old.name, *self._pack(text, template), old.used_at)
            if self.size_bytes + entry.size_bytes > budget_bytes:
                entry = _BLANK
            self.entries[number] = entry
            self.size_bytes += entry.size_bytes
            self._clock = max(self._clock, entry.used_at)
            if entry is _BLANK:
                self.numbers.pop(old.name, None)
                self._remove(number)
        self.limit(budget_bytes)

    def _drop_templates(self, kept: bytes) -> dict[int, bytes]:
        dropped: dict[int, bytes] = {}
        for template in list(self.templates):
            if not _has_bit(kept, len(self.entries) + template - 1):
                dropped[template] = self.templates.pop(template)
                self.sources.pop(template, None)
                self._template_bytes -= ENTRY_BYTES + len(dropped[template])
        if dropped:  # packing cannot be undone, so no template stays if this sweep is lost
            for template, source in self.sources.items():
                self.sources[template] = Source(source.name, self.journal.step_count)
        return dropped

    def _template(self, name: bytes, text: bytes) -> int:
        """Return a text's template, which may be the text itself from now on; 0 for none."""
        template, size_bytes = template_for(text), ENTRY_BYTES + len(text)
        if template not in self.templates:
            if (
                self._template_bytes + size_bytes > self._budget_bytes // _TEMPLATE_SHARE
                or self.size_bytes + size_bytes > self._budget_bytes
            ):
                return 0
            self.templates[template] = text
            self.sources[template] = Source(name, self.journal.step_count)
            self._template_bytes += size_bytes
            self.size_bytes += size_bytes
        return template

    def _pack(self, text: bytes, template: int) -> tuple[bytes, int]:
        if template and len(text) >= _PACKED_BYTES_MIN:
            stored = Writer()
            write_edits(self.templates[template], text, Script(*[stored] * 4))
            if len(stored) < len(text):
                return bytes(stored), template
        return text, 0

    def _evict_if_idle(self) -> None:
        """Draw an entry, and how many rounds of the whole cache it may have missed: 1 to 16."""
        if count := len(self.entries):
            self._dice = (self._dice * 6364136223846793005 + 1442695040888963407) & MASK
            number, rounds = (self._dice >> 28 & _CLOCK_MASK) % count, 1 + (self._dice >> 60)
            if (self._clock - self.entries[number].used_at) & _CLOCK_MASK > rounds * count:
                self._remove(number)

    def _remove(self, number: int) -> None:
        """Forget an entity; the last one takes its number."""
        removed, last = self.entries[number], self.entries[-1]
        self.journal.note(Step(removed, number, StepKind.REMOVED))
        self.entries[number] = last
        self.numbers[last.name] = number
        self.entries.pop()
        self.numbers.pop(removed.name, None)
        self.size_bytes -= removed.size_bytes
