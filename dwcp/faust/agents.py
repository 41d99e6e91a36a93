"""An agent that may fill an entity table ends the worker when it raises, and skips no event.

Faust would acknowledge the event and restart the agent after it. The entity would then be missing
from the table until its next change.

That acknowledgement comes when the agent leaves its `async for`, which can be long before the
exception leaves the agent. So commits stop at that event until the agent reads on or returns.

One error is left to Faust: an agent looks up the entity of a tombstone, and has removed it already.
"""

import asyncio
import functools
import sys
from collections.abc import Awaitable
from contextvars import ContextVar
from typing import Any, Final

import faust
from faust.exceptions import DecodeError, PartitionsMismatch
from faust.sensors import SensorDelegate

from dwcp.faust.models import MergedEntity
from dwcp.faust.once import Derive, without_kafka
from dwcp.faust.tables import entity_tables

_RESTART_PAUSE_S: Final = 0.02  # Faust ends the worker at 100 restarts in a second
_ACTOR_OPTIONS: Final = {"index", "active_partitions", "stream", "channel"}
_actor: ContextVar[Any] = ContextVar("actor", default=None)


class Agent(faust.Agent):  # type: ignore[misc] # faust is untyped
    """Other agents restart as Faust's do.

    Attributes:
        derive: The function of which `App.exactly_once` has made this agent.
    """

    derive: Derive | None = None

    def __call__(self, *args: Any, **options: Any) -> Any:
        """Given an event's value, call `derive`. Faust itself calls an agent to start an actor."""
        if self.derive is not None and (args or options.keys() - _ACTOR_OPTIONS):
            return self.derive(*args, **options)
        return super().__call__(*args, **options)

    def test_context(self, *args: Any, **options: Any) -> Any:
        """See `faust.Agent`. With `derive`, `results` has a list of changes for each event."""
        if self.derive is not None:
            options.setdefault("fun", functools.partial(without_kafka, self.derive))
        return super().test_context(*args, **options)

    @property
    def may_fill_entity_table(self) -> bool:
        """Judged by its topics, because it can raise before its first write."""
        topics = getattr(self.channel, "topics", ())
        return any(table.sources.intersection(topics) for table in entity_tables(self.app))

    async def _execute_actor(self, coro: Awaitable[Any], aref: Any) -> None:
        await super()._execute_actor(self._run(coro, aref), aref)

    async def _run(self, work: Awaitable[Any], actor: Any) -> None:
        _actor.set(actor)
        self.app.unfinished[actor] = []
        try:
            await work
        except DecodeError:  # another producer's record, which holds no entity
            raise
        except Exception as error:
            if self._is_removed_already(error):
                await asyncio.sleep(_RESTART_PAUSE_S * self.concurrency)
                await actor.maybe_start()  # or Faust restarts a replaced actor only after 5 s
            elif self.may_fill_entity_table or isinstance(error, PartitionsMismatch):
                error.add_note(f"The event is not committed: correct {self.name} and start again")
                await self.app.crash(error)
            raise
        finally:
            del self.app.unfinished[actor]

    def _is_removed_already(self, error: Exception) -> bool:
        """Tell whether it has missed a tombstone's entity, which none of its tables still has."""
        event = faust.current_event()
        entity = None if event is None else event.value
        if not isinstance(entity, MergedEntity) or entity.document is not None:
            return False
        if not isinstance(error, KeyError) or error.args != (entity.entity_id,):
            return False
        # A table without writers has only been recovered, so it may be any agent's.
        tables = (one for one in entity_tables(self.app) if self in one.writers or not one.writers)
        return all(entity.entity_id not in table for table in tables)


class Sensors(SensorDelegate):  # type: ignore[misc] # faust is untyped
    """Keeps `App.unfinished`. Faust's C extension has no other hook at an acknowledgement."""

    def on_stream_event_in(self, *args: Any) -> Any:
        """The agent reads on, so it has handled whatever ended its last loop."""
        if messages := self.app.unfinished.get(_actor.get()):
            messages.clear()
        return super().on_stream_event_in(*args)

    def on_stream_event_out(
        self, tp: Any, offset: int, stream: Any, event: Any, state: Any = None
    ) -> None:
        """Note an event that is acknowledged only because its stream's iterator is closed."""
        if isinstance(sys.exception(), GeneratorExit):
            actor = _actor.get()
            if actor in self.app.unfinished and actor.agent.may_fill_entity_table:
                self.app.unfinished[actor].append(event.message)
        super().on_stream_event_out(tp, offset, stream, event, state)
