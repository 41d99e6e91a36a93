"""A region's linearizable keys, as any of its nodes reads and writes them."""

import asyncio
import contextlib
from collections.abc import Awaitable, Callable, Collection, Iterator, Mapping, Sequence
from functools import partial
from typing import Final, TypeVar, cast

from schemas.consensus_errors import LeaderError, UnavailableError
from schemas.errors import DwcpError, InvalidChangeError
from streams.consensus.agent import GroupAgent
from streams.consensus.io.key_lists import KeyQuery, group_page, merged_page, shown_key
from streams.consensus.io.key_waits import KeyWaits
from streams.consensus.io.leaders import RemoteLeaders, at_leader
from streams.consensus.io.lock_turns import LockRequest, LockTurns
from streams.consensus.machine import Answer, Command
from streams.consensus.numbering import NO_SESSION
from streams.consensus.scopes import KeySpaces, Place, Scope
from streams.consensus.views import ConsensusGroup, Key, KeyPage

WAIT_S_MAX: Final = 60.0
WAITING_MAX: Final = 10_000
DESCRIBE_S: Final = 2.0

_T = TypeVar("_T")


class RegionKeys:
    """The keys of all groups. Only a group's leader decides, and a call is forwarded at most once.

    Args:
        spaces: Says where a key is.
        groups: The groups of each scope that has some.
        encrypted: Returns the key-spaces whose values must stay out of a group's unencrypted log.

    Attributes:
        leaders: Reaches the other nodes; to be set before the first call.
    """

    def __init__(
        self,
        spaces: KeySpaces,
        groups: Mapping[Scope, Sequence[GroupAgent]],
        encrypted: Callable[[], Collection[str]],
    ) -> None:
        self.spaces = spaces
        self.leaders: RemoteLeaders
        self._groups = groups
        self._encrypted = encrypted
        self._waiting = 0
        self._key_waits = KeyWaits()
        self._locks = LockTurns()

    async def ask(
        self, command: Command, lock: LockRequest | None = None, *, is_forwarded: bool = False
    ) -> Answer:
        """Return the leader's answer to a command; raises as `at_leader`."""
        agent = self.agent_of(command.key)
        here = partial(self._locks.ask, agent, command, lock)
        there = None if is_forwarded else partial(self.leaders.ask, agent.name, command, lock)
        return await at_leader(agent, here, there, is_read=command.operation == "get", lock=lock)

    async def write(
        self, command: Command, lock: LockRequest | None, *, is_forwarded: bool
    ) -> Answer:
        """As `ask`, for a client's write."""
        space = command.key.partition("/")[0]
        if command.value is not None and space in self._encrypted():
            remedy = f"only global keys are encrypted: set consensus.scopes.{space} to global"
            raise InvalidChangeError("key", command.key, remedy)
        if lock and not command.takes_lock:
            remedy = 'only a lock is waited for: send a value, "expected": 0 and ttl_ms'
            raise InvalidChangeError("waiter", lock.name, remedy)
        if lock and self._waiting >= WAITING_MAX:
            lock.held_until_s = lock.arrived_s
        with self._counted_as_waiting() if lock and lock.hold_s else contextlib.nullcontext():
            is_taking_lock = command.ttl_ms and command.expected == 0
            if is_taking_lock and (version := await self._former_lease(command.key)):
                if lock:
                    lock.ticket = None
                return Answer("Conflict", version)
            return await self.ask(command, lock, is_forwarded=is_forwarded)

    async def open_session(self, space: str, *, is_forwarded: bool) -> int:
        """Return a new session for writes to a key-space."""
        key = f"{space}/session"
        if self.spaces.place(key).scope is Scope.GLOBAL:
            # Not 0: after a change of scope, a group would apply each retry under that again.
            return NO_SESSION
        return (await self.ask(Command("open", key), is_forwarded=is_forwarded)).version

    def look(self, key: str) -> Key:
        """Return a key as this node last read it, with its age. It needs no leader."""
        agent = self.agent_of(key)
        answer, age_s = agent.look(key)
        if age_s is None:
            raise agent.unavailable()
        return shown_key(key, self.spaces.place(key), answer) | {"age_s": round(age_s, 3)}

    async def until_changed(self, key: str, version: int, wait_s: float) -> None:
        """Wait until a key has another version; only so many may do so."""
        if self._waiting >= WAITING_MAX:
            raise UnavailableError(f"{WAITING_MAX} clients are already waiting for keys")
        agent = self._former_lessor(key) or self.agent_of(key)
        with self._counted_as_waiting():
            await self._key_waits.until_changed(agent, key, version, min(WAIT_S_MAX, wait_s))

    async def page(self, query: KeyQuery, led_group: str | None) -> KeyPage:
        """Return a page of keys, of which each group's part is linearizable.

        With `led_group`, another node asks this one as the leader of only that group.
        """
        page = KeyPage(keys=[], next=None)
        for place in self._places_of(query.prefix):
            agent = self._agent(place)
            if led_group in (None, agent.name):
                here = partial(group_page, query, agent, place, self.spaces)
                there = None if led_group else partial(self.leaders.page, agent.name, query)
                page = merged_page([page, await _read(agent, here, there)], query.limit)
        return page

    def groups(self) -> list[ConsensusGroup]:
        """Return all groups as this node last read them."""
        return [self._group(place) for place in self._places()]

    async def groups_with_waiters(self, led_group: str | None) -> list[ConsensusGroup]:
        """Return the groups as their leaders know them; see `page` for `led_group`."""
        places = (place for place in self._places() if led_group in (None, place.group_name))
        return await asyncio.gather(*(self._describe(place, led_group) for place in places))

    def agents(self) -> list[GroupAgent]:
        """Return this node's members of all groups."""
        return [self._agent(place) for place in self._places()]

    def agent_of(self, key: str) -> GroupAgent:
        """Return this node's member of a key's group; raises UnavailableError."""
        return self._agent(self.spaces.place(key))

    async def _describe(self, place: Place, led_group: str | None) -> ConsensusGroup:
        agent = self._agent(place)

        def here() -> ConsensusGroup:
            group = self._group(place) | {"is_confirmed": True}
            return self._locks.with_waiters(group, agent, partial(self.spaces.is_at, place=place))

        there = None if led_group else partial(self.leaders.describe, agent.name)
        try:
            async with asyncio.timeout(DESCRIBE_S):
                return await _read(agent, here, there) | {"is_leader": agent.is_leader}
        except (DwcpError, TimeoutError) as error:
            cause = str(error) if isinstance(error, LeaderError) else "no leader answers"
            return self._group(place) | {"is_confirmed": False, "waiters_unknown": cause}

    def _group(self, place: Place) -> ConsensusGroup:
        return cast("ConsensusGroup", {"scope": place.scope.value, **self._agent(place).to_json()})

    def _agent(self, place: Place) -> GroupAgent:
        if place.scope not in self._groups:
            raise UnavailableError(f"no group of scope {place.scope.value} is configured here")
        return self._groups[place.scope][place.group]

    def _places(self) -> list[Place]:
        groups = self._groups
        return [Place(scope, group) for scope in groups for group in range(len(groups[scope]))]

    def _places_of(self, prefix: str) -> list[Place]:
        """Return the groups that can have keys with a prefix, even if this node is in none."""
        space, slash, _ = prefix.partition("/")
        if not slash:
            return self._places() or [Place(Scope.REGIONAL, 0)]
        if (scope := self.spaces.scope_of(space)) is Scope.GLOBAL:
            raise InvalidChangeError("prefix", prefix, "list global keys with GET /state?prefix=")
        return [self.spaces.place_in(scope, prefix)]

    def _other_agents(self, key: str) -> list[GroupAgent]:
        """Return the groups that would have a key under another scope."""
        scopes = self._groups.keys() - {self.spaces.place(key).scope}
        return [self._agent(self.spaces.place_in(scope, key)) for scope in scopes]

    def _former_lessor(self, key: str) -> GroupAgent | None:
        """Return the group where a lease from before a change of scope still runs."""
        return next((agent for agent in self._other_agents(key) if agent.is_leased(key)), None)

    async def _former_lease(self, key: str) -> int:
        """Return the version of such a lease; 0 if there is none."""
        for other in self._other_agents(key):
            await other.catch_up()
        lessor = self._former_lessor(key)
        return 0 if lessor is None else lessor.look(key)[0].version

    @contextlib.contextmanager
    def _counted_as_waiting(self) -> Iterator[None]:
        self._waiting += 1
        try:
            yield
        finally:
            self._waiting -= 1


async def _read(
    agent: GroupAgent, look: Callable[[], _T], there: Callable[[str], Awaitable[_T | None]] | None
) -> _T:
    """Return what the leader sees once a new entry has proved that it still leads."""

    async def here(left_s: float) -> _T | None:
        return None if await agent.ask(Command("get"), left_s) is None else look()

    return await at_leader(agent, here, there, is_read=True)
