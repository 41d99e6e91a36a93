"""One of the compacted single-partition topics that MirrorMaker 2's tools read."""

import asyncio
from collections.abc import Awaitable, Callable, Sequence
from typing import Final, NoReturn

from connectors.log import Log, NewRecord, TopicSpec
from connectors.retries import Retries
from connectors.timing import ROUND_ERRORS
from schemas.access_errors import KafkaAccessError
from schemas.errors import DwcpError, TopicMismatchError

DENIED_RETRY_S: Final = 60.0  # each attempt is a denial in the broker's audit log


def control_spec(name: str, replication_factor: int) -> TopicSpec:
    """Return how such a topic is created."""
    return TopicSpec(name, 1, replication_factor, {"cleanup.policy": "compact"})


class MirrorMakerTopic:
    """Creates the topic when it is needed; one that MirrorMaker has left stays as it is.

    Attributes:
        error: Why the last step of `repeat` failed.
    """

    def __init__(self, log_: Log, name: str, replication_factor: Callable[[], int]) -> None:
        self.name = name
        self.error = ""
        self._log = log_
        self._replication_factor = replication_factor
        self._exists = False

    async def topic_id(self) -> str:
        """Return its id, creating it if it is missing; raises DwcpError."""
        if not (existing := await self._log.describe_topics([self.name])):
            spec = control_spec(self.name, self._replication_factor())
            if isinstance(error := (await self._log.create_each([spec]))[self.name], DwcpError):
                raise error
        self._exists = True
        if existing:
            return existing[0].topic_id
        return (await self._log.topic_ids([self.name]))[self.name]

    async def append(self, records: Sequence[NewRecord]) -> list[int]:
        """Append to the only partition that the tools read; raises DwcpError."""
        if not self._exists:
            await self.topic_id()
        return await self._log.append(self.name, 0, records)

    async def repeat(self, step: Callable[[], Awaitable[None]], interval_s: float) -> NoReturn:
        """Run a step until cancelled. Its errors never hold up the mirror."""
        errors = (*ROUND_ERRORS, TopicMismatchError)
        retries = Retries(
            "mirror.topic_not_written", on=errors, has_own_status=True, topic=self.name
        )
        while True:
            await retries.pause(interval_s)
            with retries.attempt():
                await step()
            self.error = retries.trouble
            if self.error:
                self._exists = False
            if isinstance(retries.error, KafkaAccessError):
                await asyncio.sleep(DENIED_RETRY_S)
