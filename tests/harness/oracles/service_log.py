"""What a service log with failover promises, judged only by requests and their answers.

Each entry is unique and was created after one other, so all entries form a tree. A history is a
path from its root. A snapshot lists the entries that it replaces, so a reader sees whole paths.
"""

import itertools
from collections import defaultdict
from typing import NamedTuple


class Entry(NamedTuple):
    term: int
    index: int
    data: bytes

    def __repr__(self):
        return f"{self.index}@{self.term}"


class Epoch(NamedTuple):
    number: int
    origin: str


class Takeover(NamedTuple):
    """`given_up` are the regions that it went without by force."""

    inherited: list[Entry]
    took_part: set[str]
    given_up: set[str]


class BrokenPromiseError(AssertionError):
    """Its first argument names the promise."""


def require(is_kept, promise, *details):
    if not is_kept:
        raise BrokenPromiseError(promise, *details)


class LogModel:
    """Is told what services and operators did and saw; raises BrokenPromiseError."""

    def __init__(self):
        self.takeovers = {}
        self.confirmations = defaultdict(set)  # regions, by epoch and entry
        self._parents = {}
        self._sent = defaultdict(set)  # entries, by epoch
        self._fenced = {}  # by entry: the regions that had left its epoch when it was created
        self._committed = set()
        self._trimmed = defaultdict(set)  # the entries in snapshots that ask for a trim, by epoch

    def create(self, epoch, entry, parent):
        self._parents[entry] = parent
        later = self._takeovers_after(epoch)
        self._fenced[entry] = {region for takeover in later for region in takeover.took_part}

    def send(self, epoch, entries):
        self._sent[epoch].update(entries)

    def commit(self, epoch, entries):
        self._committed.update((epoch, entry) for entry in entries)

    def trim(self, epoch, entries):
        self._trimmed[epoch].update(entries)

    def deleted_before(self, epoch, kept, last):
        """Return what a history without a snapshot lacks; `last` is its last term and index."""
        by_place = {entry[:2]: entry for entry in self._parents}
        entry = self._parents.get(kept[0]) if kept else by_place.get(last)
        deleted = []
        while entry:
            deleted.insert(0, entry)
            entry = self._parents[entry]
        trims = [set(), *(entries for later, entries in self._trimmed.items() if later > epoch)]
        is_covered = any(entries.issuperset(deleted) for entries in trims)
        require(is_covered, "only what a later snapshot includes is deleted", epoch, deleted)
        return deleted

    def confirm(self, epoch, history, regions):
        """Note that an answer named regions as holding a history."""
        fenced = self._fenced[history[-1]].intersection(regions)
        is_inherited = history[-1] in self.takeovers[epoch].inherited
        require(is_inherited or not fenced, "a fenced epoch is not confirmed", epoch, fenced)
        for entry, region in itertools.product(history, regions):
            self.confirmations[epoch, entry].add(region)

    def take_over(self, epoch, takeover):
        self.takeovers[epoch] = takeover
        self.send(epoch, takeover.inherited)
        self.check_read(epoch, takeover.inherited)
        self.check_losses()

    def check_read(self, epoch, history):
        promise = "a read is a history that was written"
        for parent, entry in itertools.pairwise([None, *history]):
            require((entry, parent) in self._parents.items(), promise, epoch, entry, history)
        if takeover := self.takeovers.get(epoch):  # a reader may be ahead of promote's answer
            require(self._sent[epoch].issuperset(history), promise, epoch, history)
            require(set(history).issuperset(takeover.inherited), promise, epoch, history)

    def held_by(self, region):
        """Return the committed entries that a region has confirmed, by epoch."""
        held = defaultdict(set)
        for (epoch, entry), regions in self.confirmations.items():
            if region in regions and (epoch, entry) in self._committed:
                held[epoch].add(entry)
        return held

    def check_losses(self):
        """The first takeover that lacks an entry must have given up all who confirmed it."""
        for (epoch, entry), regions in self.confirmations.items():
            lacking = [t for t in self._takeovers_after(epoch) if entry not in t.inherited]
            if lacking and (epoch, entry) in self._committed:
                is_excused = regions <= lacking[0].given_up
                require(is_excused, "no confirmed entry is lost", epoch, entry, regions, lacking[0])

    def _takeovers_after(self, epoch):
        return [self.takeovers[later] for later in sorted(self.takeovers) if later > epoch]


def check_stranded(shown, own, present, snapshot_index):
    """Compare a region's `stranded` with its own last history and the present one."""
    promise = "stranded ranges are exact"
    lacking = [entry.index for entry in own if entry not in present]
    require(bool(shown) == bool(lacking), promise, shown, own, present)
    if lacking:
        firsts = [lacking[0]]
        if lacking[0] <= snapshot_index:  # nobody knows which indexes a snapshot has skipped
            shared = max((entry.index for entry in own if entry in present), default=-1)
            firsts = range(shared + 1, lacking[0] + 1)
        is_exact = shown["first_index"] in firsts and shown["last_index"] == lacking[-1]
        require(is_exact, promise, shown, own, present)
