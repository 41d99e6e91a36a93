"""A Raft service in one region, as DWCP sees it: it elects, commits, compacts and ships."""

from tests.harness.oracles.service_log import Entry, require

LARGE_BYTES = 600_000  # more than one record holds
WAITS = ("none", "one", "one", "all")


class Leader:
    """Writes one epoch, and goes on after a takeover as if nothing had happened.

    Attributes:
        history: All its entries, also those that it has compacted.
        committed: How many of them can no longer be overwritten.
        compacted: How many it can only ship as a snapshot.
        shipped: How many DWCP has acknowledged.
    """

    def __init__(self, schedule, region, epoch, history, snapshot_index):
        self.region = region
        self.epoch = epoch
        self.history = list(history)
        self.committed = self.shipped = len(history)
        self.compacted = sum(entry.index <= snapshot_index for entry in history)
        self._schedule = schedule
        self._dice = schedule.dice
        self._model = schedule.model
        self._term = next(schedule.terms)
        self._owes_snapshot = False
        self._model.commit(epoch, history)

    async def step(self):
        dice = self._dice
        if dice.random() < 0.2:
            self._elect()
        self.write(dice.randint(1, 3))
        self._commit(dice.randint(self.committed, len(self.history)))
        if dice.random() < 0.15:
            self._compact(dice.randint(self.compacted, self.committed))
        if dice.random() < 0.2 and not self._owes_snapshot:
            entries, fields = self._unshipped()
            self.region.produce(entries, **fields)
        else:
            await self.ship(dice.choice(WAITS), trims=dice.random() < 0.8)

    def write(self, count):
        for _ in range(count):
            parent = self.history[-1] if self.history else None
            index = self._schedule.index_after(parent.index if parent else 0)
            entry = Entry(self._term, index, b"<%d@%d>" % (index, self._term))
            self._model.create(self.epoch, entry, parent)
            self.history.append(entry)

    def compact_all(self):
        self._commit(len(self.history))
        self._compact(self.committed)

    async def ship(self, wait, *, trims=True):
        """Send what DWCP may lack; tell whether all of it was confirmed as asked."""
        options = {"wait": wait, "wait_s": 1}
        if self._owes_snapshot:
            included = self.history[: self.compacted]
            self._model.send(self.epoch, included)
            if trims:
                self._model.trim(self.epoch, included)
            padding = LARGE_BYTES * (self.compacted % 5 == 0)
            trim = str(trims).lower()
            answer = await self.region.store_snapshot(included, padding, trim=trim, **options)
            self._note(answer, included)
            if "held_by" not in answer:
                return False
            self._owes_snapshot = False
        entries, fields = self._unshipped()
        answer = await self.region.append(entries, **fields, **options)
        self._note(answer, self.history)
        return answer.status == 200

    def _elect(self):
        self._term = next(self._schedule.terms)
        del self.history[self._dice.randint(self.committed, len(self.history)) :]
        self.shipped = min(self.shipped, len(self.history))

    def _commit(self, count):
        self.committed = count
        self._model.commit(self.epoch, self.history[:count])

    def _compact(self, count):
        self.compacted = count
        self._owes_snapshot = count > 0

    def _unshipped(self):
        """Return a batch; if all is shipped, it repeats the last entry."""
        start = min(self.shipped, len(self.history) - 1)
        previous = self.history[start - 1] if start else Entry(None, 0, b"")
        fields = {"leader_term": self._term, "previous_term": previous.term}
        if self._schedule.is_sparse:
            fields["previous_index"] = previous.index
        self._model.send(self.epoch, self.history[start:])
        return self.history[start:], fields

    def _note(self, answer, history):
        self._schedule.note(
            self.epoch, "ships", history[-1], answer.get("error"), answer.get("held_by")
        )
        is_expected = answer.status in (200, 503) or answer.reason == "NotOrigin"
        require(is_expected, "a correct leader is not refused", self.epoch, answer)
        if "held_by" in answer:
            self.shipped = max(self.shipped, len(history))
            self._model.confirm(self.epoch, history, answer["held_by"])
