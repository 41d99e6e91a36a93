"""Kafka's consumer group: its coordinator, and the member that replaces Faust's aiokafka thread.

It follows the classic, eager protocol. A member learns of a rebalance by its next heartbeat, gives
up everything and joins again. One that stays away is expelled, and goes on as a zombie until then.
"""

import asyncio
import contextlib
import itertools
from unittest.mock import patch

from faust.types import TP
from mode import Service

from connectors.kafka.consumer.progress import Progress
from schemas.errors import LogError
from tests.harness.virtual_time import OWNER, call_later_outside

RETRY_S = 0.1


class Group:
    """The coordinator of one group."""

    def __init__(self, kafka, name):
        self.generation = 0
        self.offsets = kafka.cluster.group_offsets.setdefault(name, {})
        self._kafka = kafka
        self._sessions = {}  # the timer that expels each member; the first member leads
        self._joins = {}  # the answer that each member waits for
        self._deadline = None  # of the rebalance in progress
        self._placed = {}
        self._member_numbers = itertools.count()

    @property
    def is_stable(self):
        return self._deadline is None and not any(member.is_joining for member in self._sessions)

    @property
    def nodes(self):
        return [member.node for member in self._sessions]

    def place(self, shares):
        """Overrule the assignor: `shares` has the state partitions of each node, by its name."""
        self._placed = shares
        self.rebalance()

    def expel(self, node):
        """End a node's session now. It finds out with its next heartbeat."""
        for member in [member for member in self._sessions if member.node is node]:
            self._remove(member)

    def rebalance(self):
        if self._deadline is None and self._sessions:
            timeout_s = max(member.settings.rebalance_timeout_s for member in self._sessions)
            self._deadline = call_later_outside(timeout_s, self._complete)
        if self._deadline is not None and self._joins.keys() == self._sessions.keys():
            self._complete()

    async def join(self, member):
        if member not in self._sessions:
            member.id = f"{member.node.name}-{next(self._member_numbers)}"
        answer = self._joins[member] = asyncio.get_running_loop().create_future()
        self._renew(member)
        self.rebalance()
        return await asyncio.shield(answer)

    async def heartbeat(self, member):
        """Return the name of an error code, or nothing."""
        if member not in self._sessions:
            return "UNKNOWN_MEMBER_ID"
        self._renew(member)
        if member.generation != self.generation:
            return "ILLEGAL_GENERATION"
        return "REBALANCE_IN_PROGRESS" if self._deadline else ""

    async def commit(self, member, offsets):
        is_current = member in self._sessions and member.generation == self.generation
        if is_current:
            self.offsets.update(offsets)
        return is_current

    async def leave(self, member):
        self.expel(member.node)

    def _renew(self, member):
        if timer := self._sessions.get(member):
            timer.cancel()
        timeout_s = member.settings.session_timeout_s
        self._sessions[member] = call_later_outside(timeout_s, self._expire, member)

    def _expire(self, member):
        if member in self._joins or not self._kafka.is_up:
            self._renew(member)
        else:
            self._remove(member)

    def _remove(self, member):
        self._sessions.pop(member).cancel()
        if answer := self._joins.pop(member, None):
            answer.set_result(None)
        self.rebalance()

    def _complete(self):
        self._deadline.cancel()
        self._deadline = None
        self.generation += 1
        for member in [member for member in self._sessions if member not in self._joins]:
            self._sessions.pop(member).cancel()
        assignments = self._assign() if self._sessions else {}
        for member in self._sessions:
            self._renew(member)
            self._joins.pop(member).set_result((self.generation, assignments[member.id]))

    def _assign(self):
        leader, *_ = members = [*self._sessions]
        with contextlib.ExitStack() as stack:
            if self._placed:
                shares = {m.id: sorted(self._placed.get(m.node.name, ())) for m in members}
                target = "streams.ownership.io.assignor.assign_state"
                stack.enter_context(patch(target, lambda *_: shares))
            return leader.assignor.assign(None, {m.id: m.metadata for m in members})


class Member(Service):
    """Has what Faust and `streams.worker.faust_driver` call of the consumer's thread."""

    def __init__(self, consumer, **options):
        super().__init__(**options)
        self.node = node = OWNER.get()
        self.id = None
        self.settings = node.config.group
        self.assignor = consumer.transport.assignor
        self.metadata = None
        self.generation = -1
        self.is_joining = True
        self.thread_loop = self.loop
        self._consumer = consumer
        self._connection = consumer.transport.kafka.connection
        self._group = node.region.kafka.group(consumer.app.conf.id)
        self._coordinator = self
        self._assigned = set()
        self._wants_rejoin = False
        node.app = consumer.app

    async def subscribe(self, topics):
        self.add_future(self._take_part(sorted(topics)))

    async def on_stop(self):
        with contextlib.suppress(LogError):
            await self._ask(self._group.leave)

    def request_rejoin(self):
        self._wants_rejoin = True

    def assignment(self):
        return set(self._assigned)

    async def call_thread(self, method, *arguments):
        return await method(*arguments)

    async def seek_to_commits(self):
        return {tp: Progress(self._group.offsets.get(tp)) for tp in sorted(self._assigned)}

    async def store_commits(self, commits):
        offsets = {tuple(tp): commit.offset for tp, commit in commits.items()}
        try:
            return await self._ask(self._group.commit, offsets)
        except LogError:
            return False

    async def doubt_membership(self):
        if self.is_joining:
            return "the node is joining the group"
        try:
            code = await self._ask(self._group.heartbeat)
        except LogError as error:
            return f"the group coordinator cannot be reached: {error}"
        return code and f"the group coordinator answers {code}"

    polling = contextlib.nullcontext

    def check_group(self):
        """No error keeps it out of the group for good."""

    def close(self):
        """It has no client."""

    def _ensure_consumer(self):
        return self

    async def _take_part(self, topics):
        consumer, app = self._consumer, self._consumer.app
        while not self.should_stop:
            self.is_joining = True
            app.on_rebalance_start()
            await consumer.threadsafe_partitions_revoked(self.loop, self.assignment())
            self.generation, assignment = await self._join(topics)
            self.assignor.on_assignment(assignment)
            self._assigned = {TP(*tp) for tp in assignment.partitions()}
            app.consumer_generation_id = self.generation
            await consumer.threadsafe_partitions_assigned(
                self.loop, self.assignment(), self.generation
            )
            self.is_joining = self._wants_rejoin = False
            await self._send_heartbeats()

    async def _join(self, topics):
        while True:
            self.metadata = self.assignor.metadata(topics)
            with contextlib.suppress(LogError):
                if answer := await self._ask(self._group.join):
                    return answer
            await asyncio.sleep(RETRY_S)

    async def _send_heartbeats(self):
        while not self._wants_rejoin:
            await asyncio.sleep(self.settings.heartbeat_s)
            with contextlib.suppress(LogError):
                if await self._ask(self._group.heartbeat):
                    return

    async def _ask(self, request, *arguments):
        return await self._connection.request(
            f"group.{request.__name__}", request, self, *arguments
        )
