"""Clients, nodes and one Kafka partition on virtual time, all from one seed.

What goes wrong: appends are lost, delayed or land twice; their acknowledgements are lost; a change
of the broker's leader loses the unacknowledged tail and hides acknowledged records for a while;
readers lag; nodes resign, pause, crash, and start again from a snapshot; clocks jump.

A rule can be taken out, to see that it is needed.
"""

import copy
import heapq
import itertools
import random
from collections.abc import Callable
from typing import Final, NamedTuple

from streams.consensus.group import Entry, Group, entry_of, from_snapshot
from streams.consensus.machine import Answer, Command
from streams.consensus.member import Member, Request
from tests.harness.oracles.consensus_model import judge
from tests.harness.oracles.linearizability import NEVER, Operation

RULES: Final = ("condition in the command", "read-back", "sessions", "barrier", "one per index")
FAULTS_MS: Final = 20_000
"""Faults end here; then everything has to be answered."""
END_MS: Final = 60_000
CLIENT_WAIT_MS: Final = 700
OPERATIONS: Final = 25
"""Of each client."""

Reply = Callable[[Answer | None], None]
"""Told what came of a request; None: it never happened."""


class Report(NamedTuple):
    """What came of a schedule."""

    seed: int
    operations: int
    violations: list[str]


class EveryEntryCounts(Group):
    """A group without the rule that only the first entry of an index counts."""

    def follow(self, entry: Entry) -> list[Answer] | None:
        answers = super().follow(entry)
        if answers is None:
            for command in entry.commands:
                self.machine.apply(command)
        return answers


def ignored(_: Answer | None) -> None:
    """Take an answer that nobody waits for."""


class Partition:
    """A partition of Kafka: what is committed stays, the tail behind it may be lost."""

    def __init__(self) -> None:
        self.records: list[bytes] = []
        self.committed = 0
        self.visible = 0

    def commit(self, record: bytes, place: int) -> bool:
        """Commit all up to a record; tells whether it is still there."""
        if place >= len(self.records) or self.records[place] is not record:
            return False
        self.committed = max(self.committed, place + 1)
        self.visible = max(self.visible, self.committed)
        return True


class World:
    """One schedule.

    Args:
        seed: Decides everything.
        without: A rule to leave out.
    """

    def __init__(self, seed: int, without: str = "") -> None:
        self.dice = random.Random(seed)
        self.without = without
        self.now_ms = 0
        self.log = Partition()
        self.history: list[Operation] = []
        self._events: list[tuple[int, int, Callable[[], None]]] = []
        self._numbers = itertools.count()
        self.nodes = [Node(self, number) for number in range(3)]
        self.clients = [Client(self, number) for number in range(4)]
        for _ in range(self.dice.randint(3, 12)):
            self.after(self.dice.randint(0, FAULTS_MS), self.fault)

    def after(self, delay_ms: int, act: Callable[[], None]) -> None:
        """Do something later."""
        heapq.heappush(self._events, (self.now_ms + delay_ms, next(self._numbers), act))

    def chance(self, share: float) -> bool:
        """Throw dice; nothing goes wrong any more at the end."""
        return self.now_ms < FAULTS_MS and self.dice.random() < share

    def run(self) -> None:
        """Run until all clients have done their work, or the time is over."""
        while self.now_ms < END_MS and any(not client.is_done for client in self.clients):
            self.now_ms, _, act = heapq.heappop(self._events)
            act()

    def fault(self) -> None:
        """Let something happen to the cluster or a node."""
        node, log = self.dice.choice(self.nodes), self.log
        kind = self.dice.choice(("broker", "pause", "crash", "clock", "resignation"))
        if kind == "broker":
            del log.records[log.committed :]
            log.visible = max(0, log.committed - self.dice.randint(0, 3))
            self.after(self.dice.randint(10, 3_000), self.show_all)
        elif kind == "pause":
            node.paused_until_ms = self.now_ms + self.dice.randint(100, 6_000)
        elif kind == "crash":
            node.start()
        elif kind == "resignation":
            node.member.resign()
        else:
            node.jumped_ms += self.dice.randint(100, 3_600_000)

    def show_all(self) -> None:
        """Let readers see all that is committed."""
        self.log.visible = self.log.committed


class Node:
    """A node's process: the member under test with a reader and a writer."""

    def __init__(self, world: World, number: int) -> None:
        self.world, self.number = world, number
        self.jumped_ms = 0
        self.paused_until_ms = 0
        self.starts = 0
        self.snapshot: bytes | None = None
        self.start()
        world.after(0, self.read)
        world.after(0, self.write)

    @property
    def clock_ms(self) -> int:
        """The node's own clock."""
        return self.world.now_ms + self.jumped_ms

    def start(self) -> None:
        """Start the process anew: only the snapshot is left."""
        group, self.offset = Group(), 0
        if self.snapshot is not None:
            group, self.offset = from_snapshot(self.snapshot)
        if self.world.without == "one per index":
            group.__class__ = EveryEntryCounts
        self.starts += 1
        self.replies: dict[Request, Reply] = {}
        self.is_writing = False
        self.member = Member(f"{self.number}/{self.starts}", "", group, self.clock_ms)

    def ask(self, command: Command, reply: Reply) -> Request | None:
        """Take a client's command; only the leader does."""
        world, machine = self.world, self.member.group.machine
        if world.without == "barrier" and command.operation == "get":
            reply(machine.get(command.key))
            return None
        if not self.member.is_leader:
            reply(None)
            return None
        if world.without == "condition in the command" and command.expected is not None:
            now = machine.get(command.key)
            if now.version != command.expected:
                reply(now._replace(refusal="Conflict"))
                return None
            command = command._replace(expected=None)
        if world.without == "sessions" and command.operation != "open":
            command = command._replace(session=0)
        request = Request(command)
        self.replies[request] = reply
        self.member.submit(request)
        return request

    def read(self) -> None:
        """Read some records; lag now and then."""
        world = self.world
        if world.now_ms >= self.paused_until_ms:
            end = min(world.log.visible, self.offset + world.dice.randint(0, 5))
            while self.offset < end:
                entry = entry_of(world.log.records[self.offset])
                assert entry is not None
                self.offset += 1
                for request, answer in self.member.read(entry, self.clock_ms):
                    self.replies.pop(request, ignored)(answer)
            if world.dice.random() < 0.01:
                self.snapshot = self.member.group.to_snapshot(self.offset)
        world.after(world.dice.choice((1, 3, 10, 10, 300 if world.chance(0.1) else 10)), self.read)

    def write(self) -> None:
        """Write what the member wants written, one entry at a time."""
        world, member = self.world, self.member
        if world.now_ms >= self.paused_until_ms and not self.is_writing:
            entry = member.next_entry(self.clock_ms)
            if entry is not None:
                self.is_writing = True
                self.append(entry, entry.to_bytes())
        world.after(world.dice.randint(1, 20), self.write)

    def append(self, entry: Entry, record: bytes) -> None:
        """Send a record to the log, and wait for the answer or a time-out."""
        world, member = self.world, self.member

        def land() -> None:
            place = len(world.log.records)
            world.log.records.append(record)
            world.after(world.dice.randint(0, 30), lambda: commit(place))

        def commit(place: int) -> None:
            if world.log.commit(record, place) and not world.chance(0.05):
                self.end_append(member, entry, is_acknowledged=True)

        if not world.chance(0.05):
            world.after(world.dice.randint(0, 30), land)
        if world.chance(0.05):
            world.after(world.dice.randint(0, 4_000), land)
        wait_ms = world.dice.randint(1_000, 2_000)
        world.after(wait_ms, lambda: self.end_append(member, entry, is_acknowledged=False))

    def end_append(self, member: Member, entry: Entry, *, is_acknowledged: bool) -> None:
        """Take the log's answer, or its silence."""
        if self.member is not member:
            return  # that process is dead
        self.is_writing = False
        is_asked = is_acknowledged and member._sent is entry
        if is_asked and self.world.without == "read-back":
            self.answer_at_once(entry)

    def answer_at_once(self, entry: Entry) -> None:
        """Answer when the log has the entry, without a look at what else it has."""
        ahead = copy.deepcopy(self.member.group.machine)
        answers = iter([ahead.apply(command) for command in entry.commands])
        for request in self.member._asked:
            is_read = request.command.operation == "get"
            answer = ahead.get(request.command.key) if is_read else next(answers)
            self.replies.pop(request, ignored)(answer)


class Client:
    """A client that does one thing after the other.

    The last one has no session: it never sends a command again unless it is told that the first
    never happened. The others send theirs until they are answered.
    """

    def __init__(self, world: World, number: int) -> None:
        self.world = world
        self.number = number
        self.has_session = number < 3
        self.session = 0
        self.sequence = 0
        self.seen = dict.fromkeys("ab", 0)
        self.left = OPERATIONS
        world.after(0, self.begin)

    @property
    def is_done(self) -> bool:
        """Whether all its operations are over."""
        return self.left == 0

    def begin(self) -> None:
        """Begin the next operation."""
        if self.is_done:
            return
        if self.has_session and not self.session:
            Call(self, Command("open"))
            return
        self.sequence += 1
        dice, key = self.world.dice, self.world.dice.choice("ab")
        value, seen = str(dice.randint(0, 99)), self.seen[key]
        command = dice.choice(
            (
                Command("get", key),
                Command("get", key),
                Command("put", key, value),
                Command("put", key, value, expected=seen),
                Command("put", key, value, expected=seen),
                Command("put", key, value, expected=0, ttl_ms=dice.randint(100, 3_000)),
                Command("put", key, None),
                Command("add", key, "1"),
            )
        )
        Call(self, command._replace(session=self.session, sequence=self.sequence))

    def end(self, call: "Call", answer: Answer | None, *, is_known: bool = True) -> None:
        """Note the answer and go on."""
        command = call.command
        if command.operation == "open":
            assert answer is not None
            self.session = answer.version
        else:
            self.left -= 1
            answered = self.world.now_ms if is_known else NEVER
            self.world.history.append(Operation(call.called_ms, answered, command, answer))
            if answer is not None:
                self.seen[command.key] = answer.version
        self.world.after(self.world.dice.randint(1, 150), self.begin)


class Call:
    """One operation, sent again as long as that is safe."""

    def __init__(self, client: Client, command: Command) -> None:
        self.client, self.command = client, command
        self.world = client.world
        self.called_ms = self.world.now_ms
        self.is_over = False
        self.tries = 0
        self.send()

    def send(self) -> None:
        """Ask some node."""
        if self.is_over:
            return
        self.tries += 1
        number, node = self.tries, self.world.dice.choice(self.world.nodes)
        if self.world.now_ms < node.paused_until_ms:
            self.world.after(CLIENT_WAIT_MS, self.send)
            return
        request = node.ask(self.command, lambda answer: self.hear(node, number, answer))
        if request is not None:
            self.world.after(CLIENT_WAIT_MS, lambda: self.wait_no_longer(node, number, request))

    def hear(self, node: Node, number: int, answer: Answer | None) -> None:
        """Take a node's answer; None: it never happened there."""
        if self.is_over or self.world.now_ms < node.paused_until_ms:
            return
        if answer is not None:
            self.is_over = True
            self.client.end(self, answer)
        elif number == self.tries:
            self.world.after(self.world.dice.randint(5, 50), self.send)

    def wait_no_longer(self, node: Node, number: int, request: Request) -> None:
        """Ask again, if that is safe."""
        if self.is_over or number != self.tries:
            return
        is_safe = self.client.has_session or self.command.operation == "get"
        if is_safe or node.member.withdraw(request):
            self.send()
        else:
            self.is_over = True
            self.client.end(self, None, is_known=False)


def run_schedule(seed: int, without: str = "") -> Report:
    """Run one schedule and judge its history."""
    world = World(seed, without)
    world.run()
    violations = judge(world.history)
    if any(not client.is_done for client in world.clients):
        violations.append("no answer, though all faults were over")
    return Report(seed, len(world.history), violations)
