"""Says where marked content may be, from the manual's rules. It shares no code with DWCP.

A mark is a text that occurs only in the writes that made it. A write's *audience* is every region
that its origin's restrictions have allowed at some time since, because no rule recalls data.
"""

import enum
import re
from collections import defaultdict
from dataclasses import dataclass, field
from fnmatch import fnmatchcase
from typing import NamedTuple

MARK = re.compile(rb"MK\d{4}Q")


class Kind(enum.StrEnum):
    DOCUMENT = "documents"
    PATCH = "patches"
    ENCRYPTED = "encrypted changes"
    CLEAR_TEXT = "clear texts"  # in a key-space that nodes encrypt
    DEAD_LETTER = "dead letters"
    REFUSED = "refused requests"
    KEY = "consensus keys"
    RECORD = "topic records"
    LOG_ENTRY = "log entries"


SERVED = (Kind.DOCUMENT, Kind.PATCH, Kind.ENCRYPTED, Kind.CLEAR_TEXT)


@dataclass(eq=False)
class Write:
    """Marked content that was sent to a region.

    Attributes:
        place: The id of an entity or key, or the name of a topic.
        value: The mark in its value.
        names: The marks in its id and field path, which encryption leaves readable.
        withheld_from: The regions that were excluded at some time since.
        is_replaced: A later write may hide it.
    """

    kind: Kind
    origin: str
    place: str
    value: str
    names: tuple = ()
    audience: set = field(default_factory=set)
    withheld_from: set = field(default_factory=set)
    is_acknowledged: bool = False
    is_replaced: bool = False
    is_erased: bool = False

    def __repr__(self):
        return f"{self.value} ({self.kind} of {self.origin} in {self.place})"

    @property
    def subject(self):
        return "/".join(self.place.split("/")[:2])


class File(NamedTuple):
    """The restrictions in one node's file."""

    topics: dict
    key_spaces: dict
    is_replicated: bool = True

    def allows(self, write, region):
        if write.kind in (Kind.RECORD, Kind.LOG_ENTRY):
            rules = (to for name, to in self.topics.items() if fnmatchcase(write.place, name))
            return all(region in regions for regions in rules)
        if region not in self.key_spaces.get(write.place.partition("/")[0], [region]):
            return False
        is_clear = write.kind is not Kind.ENCRYPTED and write.place.startswith("patients/")
        is_kept = not self.is_replicated or is_clear
        return write.kind is Kind.KEY or not is_kept


class MarkModel:
    """Is told of writes and of nodes' files.

    Args:
        regions: All that will ever exist.
    """

    def __init__(self, regions):
        self.regions = regions
        self.writes = []
        self._writes_by_mark = defaultdict(list)
        self._files = defaultdict(dict)  # by region and node: each one that may be in force
        self._mark_count = 0

    def new_mark(self):
        self._mark_count += 1
        return f"MK{self._mark_count:04}Q"

    def add(self, write):
        """Call it before the write is sent."""
        self.writes.append(write)
        for mark in (write.value, *write.names):
            self._writes_by_mark[mark].append(write)
        self._note_audience(write)
        return write

    def launch(self, region, node, file):
        """Until the node is ready, either its former file or this one binds the region."""
        self._files[region].setdefault(node, []).append(file)
        self._note_audiences()

    def note_ready(self, region, node):
        del self._files[region][node][:-1]
        self._note_audiences()

    def retire(self, region, node):
        del self._files[region][node]
        self._note_audiences()

    def allows(self, ruler, write, region):
        """Tell whether the restrictions that now bind `ruler` let such a write go to a region."""
        nodes = self._files[ruler].values()
        return all(any(file.allows(write, region) for file in files) for files in nodes)

    def writes_of(self, mark):
        return self._writes_by_mark[mark]

    def may_hold(self, region, mark):
        return any(region in write.audience for write in self.writes_of(mark))

    def is_secret(self, mark):
        """Tell whether Kafka may have it only as ciphertext."""
        return any(w.kind is Kind.ENCRYPTED and w.value == mark for w in self.writes_of(mark))

    def _note_audiences(self):
        for write in self.writes:
            self._note_audience(write)

    def _note_audience(self, write):
        if write.kind is Kind.REFUSED:
            return
        for region in self.regions:
            is_allowed = region == write.origin or self.allows(write.origin, write, region)
            (write.audience if is_allowed else write.withheld_from).add(region)
