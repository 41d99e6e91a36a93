"""Tries a race at every point: one operation pauses at one of its calls while its rival runs.

::

    races = Races(nodes)
    for attempt in races:
        ...  # make what the rivals compete for
        first, second = await races.run(operation, rival)
        ...  # judge

A point is a call's name, and how often that name has come up in the attempt, so all attempts can
share their nodes. The operation's calls are those of the tasks that begin while it runs, on any
node. One pause is tried at a time: a fault that needs two is left to the random runs.
"""

import asyncio
import os
import re
import string
from collections import Counter
from collections.abc import Awaitable, Callable, Iterable, Iterator
from functools import partial
from typing import Any, Final, NamedTuple

from tests.harness.simulated.nodes.kafka import Call
from tests.harness.simulated.nodes.node import Node

Operation = Callable[[], Awaitable[Any]]

_ATTEMPTS_MAX: Final = 500


class Point(NamedTuple):
    call: str
    occurrence: int


class Races:
    """The attempts of one operation against one rival.

    Args:
        nodes: Their calls to Kafka are points. Anything else can await `on_call` itself.
        only: A pattern for the names of the calls to pause at, where attempts cost much.
            `RACES=all` in the environment overrides it.
        blocked_s: A rival that takes longer waits for the operation, which then goes on.

    Attributes:
        points: Where the operation has paused so far.
    """

    def __init__(
        self, nodes: Iterable[Node] = (), *, only: str = "", blocked_s: float = 0.5
    ) -> None:
        self.points: list[Point] = []
        self._blocked_s = blocked_s
        self._calls: Counter[str] = Counter()
        self._only = re.compile("" if os.environ.get("RACES") == "all" else only)
        self._earlier_tasks: set[asyncio.Task[Any]] = set()
        self._paused: asyncio.Future[None] | None = None
        self._resumed = asyncio.Event()
        for node in nodes:
            node.on_call = partial(self._on_kafka_call, node)

    def __iter__(self) -> Iterator[int]:
        """Yield the attempts' numbers. In the last one, the rival runs after the operation."""
        for attempt in range(_ATTEMPTS_MAX):
            yield attempt
            if len(self.points) == attempt:
                assert self.points, "the operation made no call at which it could pause"
                return
        raise AssertionError(f"the operation keeps making new calls, such as {self.points[-1]}")

    async def on_call(self, call: str) -> None:
        """Pause the caller, if this is the attempt's first point that has not been tried."""
        if self._paused is None or self._paused.done() or not self._only.search(call):
            return
        self._calls[call] += 1
        point = Point(call, self._calls[call])
        if point not in self.points:
            self.points.append(point)
            print(f"paused at {point}")  # noqa: T201 - pytest shows it after a failure
            self._paused.set_result(None)
            await self._resumed.wait()

    async def run(
        self, operation: Operation, rival: Operation, *, is_swapped: bool = False
    ) -> tuple[Any, Any]:
        """Make one attempt, and return both results in this order, whichever of them pauses."""
        if is_swapped:
            return (await self.run(rival, operation))[::-1]
        self._calls.clear()
        self._earlier_tasks = asyncio.all_tasks()
        self._resumed = asyncio.Event()
        self._paused = asyncio.get_running_loop().create_future()
        async with asyncio.TaskGroup() as tasks:
            first = tasks.create_task(operation())
            try:
                await asyncio.wait([first, self._paused], return_when=asyncio.FIRST_COMPLETED)
                self._paused = None
                second = tasks.create_task(rival())
                await asyncio.wait([second], timeout=self._blocked_s)
            finally:
                self._resumed.set()
        return first.result(), second.result()

    async def _on_kafka_call(self, node: Node, call: Call) -> None:
        first, *_ = *call.arguments, None
        # Attempts tell their topics apart by a number at the end.
        topic = first.rstrip(string.digits) if isinstance(first, str) else ""
        is_standing_work = asyncio.current_task() in self._earlier_tasks
        if is_standing_work or topic.endswith("audit"):  # the audit log decides nothing
            return
        await self.on_call(f"{node}: {'after' if call.is_done else 'before'} {call.name}({topic})")
