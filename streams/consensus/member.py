"""One node's part in a consensus group: it leads or follows. Pure: the time is handed in.

The leader gathers requests into an entry, writes it, and answers only when it has read the entry
back from the log and it counts. Reads wait for the same: so they see all that was answered before.
While an entry is not settled, nothing else is written; it may be written again, since only the
first copy counts.

A follower that has read nothing for `SILENCE_MS` claims the next term by an entry of its own. If
another entry takes that index first, the claim is void and nothing has happened.

A leader resigns by an entry that names no node. Then the others claim at once.
"""

from collections.abc import Callable
from typing import Final, NamedTuple

from streams.consensus.group import Entry, Group
from streams.consensus.machine import Answer, Command

HEARTBEAT_MS: Final = 500
SILENCE_MS: Final = 2_000
ELAPSED_MS_MAX: Final = 1_000
"""A leader that was paused lets no more time pass: holders of leases could not renew them."""
COMMANDS_MAX: Final = 1_000
COMMAND_CHARS_MAX: Final = 512 << 10
"""Of an entry's values together; one larger value still passes."""
RENEWAL_PAUSE_MS: Final = 4
"""For each further command in the last entry: a fleet's renewals share entries, but a lone one
goes at once. Other commands never wait."""
RENEWAL_DELAY_SHARE_MAX: Final = 0.01  # of its lease


class Request:
    """A command that waits for its answer; each is itself only."""

    __slots__ = ("command",)

    def __init__(self, command: Command) -> None:
        self.command = command


class Settled(NamedTuple):
    """What came of a request; no answer: it never happened, and another node leads."""

    request: Request
    answer: Answer | None


class Member:
    """A node in a group.

    Args:
        node: Its name; another one at each start, or an old process could pass for the new one.
        url: Its web address.
        group: The state, read as far as the log was when the node started.
        now_ms: Time by a clock that never jumps back.
        claim_commands: Returns the commands of an entry that claims a term.
    """

    def __init__(
        self,
        node: str,
        url: str,
        group: Group,
        now_ms: int,
        claim_commands: Callable[[], tuple[Command, ...]] = tuple,
    ) -> None:
        self.node = node
        self.group = group
        self._url = url
        self._claim_commands = claim_commands
        self._waiting: list[Request] = []
        self._sent: Entry | None = None
        self._asked: list[Request] = []
        self._heard_ms = now_ms
        self._sent_ms = now_ms
        self._sent_count = 0
        self._pause_ms = HEARTBEAT_MS  # from reading the last entry to writing the next
        self._is_stopping = False
        self._is_resignation_due = False

    @property
    def is_leader(self) -> bool:
        """Whether this node leads, as far as it has read."""
        return self.group.node == self.node

    @property
    def due_ms(self) -> int:
        """When the next entry or a claim is due, unless an entry is read before."""
        if not self.is_leader:
            return self._heard_ms + SILENCE_MS
        return min(self._sent_ms + HEARTBEAT_MS, self._heard_ms + self._pause_ms)

    def is_silent(self, now_ms: int) -> bool:
        """Tell whether the group has no leader that anybody hears."""
        return not self.group.node or now_ms - self._heard_ms >= SILENCE_MS

    def submit(self, request: Request) -> None:
        """Let the leader take a request."""
        assert self.is_leader, "only the leader takes requests"
        self._waiting.append(request)
        self._pause_ms = min(self._pause_ms, self._pause_for(request.command))

    def withdraw(self, request: Request) -> bool:
        """Forget a request; tells whether it is certain that it never happens."""
        if request not in self._waiting:
            return False
        self._waiting.remove(request)
        return True

    def resign(self) -> None:
        """Leave the lead to the other nodes. This one claims it only if none does."""
        self._is_stopping = True
        self._is_resignation_due = self.is_leader

    def resignation(self) -> Entry | None:
        """Return the last entry of a leader that stops, so that another one claims at once."""
        if not self.is_leader or self._sent is not None:
            return None
        return Entry(self.group.term, self.group.index + 1, "", "", 0, ())

    def next_entry(self, now_ms: int) -> Entry | None:
        """Return the entry to write now, if any; the same again until it is settled."""
        if self._sent is not None:
            return self._sent
        if self._is_resignation_due:
            self._is_resignation_due = False
            self._sent = self.resignation()
            return self._sent
        if self._is_stopping and now_ms < self.due_ms:
            return None
        if self.is_leader:
            if now_ms < self.due_ms:
                return None
            self._asked = self._take_batch()
            self._sent_count = len(self._asked)
            elapsed_ms = min(now_ms - self._sent_ms, ELAPSED_MS_MAX)
            term = self.group.term
            commands = tuple(r.command for r in self._asked if r.command.operation != "get")
        elif self.is_silent(now_ms):
            term, elapsed_ms = self.group.term + 1, 0
            commands = self._claim_commands()
        else:
            return None
        index = self.group.index + 1
        self._sent = Entry(term, index, self.node, self._url, elapsed_ms, commands)
        self._sent_ms = now_ms
        self._pause_ms = 0 if self._waiting else HEARTBEAT_MS
        return self._sent

    def read(self, entry: Entry, now_ms: int) -> list[Settled]:
        """Take the next entry of the log, and return the requests that it settles.

        Raises:
            LogGapError: See `Group.follow`.
        """
        answers = self.group.follow(entry)
        if answers is None:
            return []
        self._heard_ms = now_ms
        asked, self._asked, self._sent = self._asked, [], None
        if entry.node == self.node:
            return self._answer(asked, answers)
        asked += self._waiting  # what we sent can never count: another entry has its index
        self._waiting = []
        return [Settled(request, None) for request in asked]

    def _pause_for(self, command: Command) -> int:
        if command.operation != "renew":
            return 0
        pause_ms = RENEWAL_PAUSE_MS * max(0, self._sent_count - 1)
        return min(pause_ms, int(RENEWAL_DELAY_SHARE_MAX * command.ttl_ms))

    def _take_batch(self) -> list[Request]:
        chars = 0
        for count, request in enumerate(self._waiting):
            chars += len(request.command.value or "")
            if count == COMMANDS_MAX or (count and chars > COMMAND_CHARS_MAX):
                batch, self._waiting = self._waiting[:count], self._waiting[count:]
                return batch
        batch, self._waiting = self._waiting, []
        return batch

    def _answer(self, asked: list[Request], answers: list[Answer]) -> list[Settled]:
        following = iter(answers)
        machine = self.group.machine
        return [
            Settled(
                r, machine.get(r.command.key) if r.command.operation == "get" else next(following)
            )
            for r in asked
        ]
