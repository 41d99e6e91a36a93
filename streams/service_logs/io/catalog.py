"""Finds and creates the service logs in this region's Kafka."""

import re
from collections.abc import Callable
from typing import Final

from connectors.log import Log
from schemas.errors import DwcpError, InvalidChangeError
from streams.service_logs.io.stored_log import StoredLog
from streams.topics import SERVICE_LOGS, service_log_spec

LOGS_MAX: Final = 256  # of one origin
_NAME: Final = r"[A-Za-z0-9_-]{1,100}"
_TOPIC: Final = re.compile(rf"(?:([a-z0-9-]+)\.)?{re.escape(SERVICE_LOGS)}({_NAME})")


class LogNotFoundError(DwcpError):
    """This region holds no such log."""


def topic_of(name: str) -> str:
    """Return a log's topic in its origin; raises InvalidChangeError."""
    if not re.fullmatch(_NAME, name):
        raise InvalidChangeError("log", name, "use 1 to 100 letters, digits, - and _")
    return SERVICE_LOGS + name


class LogCatalog:
    """The logs that were written in a region or mirrored to it."""

    def __init__(self, region: str, log_: Log, replication_factor: Callable[[], int]) -> None:
        self.region = region
        self._log = log_
        self._replication_factor = replication_factor
        self._logs: dict[tuple[str, str], StoredLog] = {}

    async def logs(self) -> dict[tuple[str, str], StoredLog]:
        """Return the logs by origin and name."""
        matches = filter(None, map(_TOPIC.fullmatch, await self._log.list_topics()))
        topics = {(match[1] or self.region, match[2]): match[0] for match in matches}
        self._logs = {
            key: self._logs.get(key) or StoredLog(self._log, topic) for key, topic in topics.items()
        }
        return self._logs

    async def find(self, name: str, origin: str = "") -> tuple[str, StoredLog]:
        """Return a log and its origin: the one named, else this region, else the only one."""
        logs = await self.logs()
        origins = sorted(key[0] for key in logs if key[1] == name and origin in ("", key[0]))
        if not origins:
            raise LogNotFoundError(
                f"{self.region} holds no log {name!r} of {origin or 'any region'}: "
                "it has not arrived yet, or no append has named this region"
            )
        if self.region not in origins and len(origins) > 1:
            raise InvalidChangeError("origin", origin, f"choose one of {', '.join(origins)}")
        origin = self.region if self.region in origins else origins[0]
        return origin, logs[origin, name]

    async def create(self, name: str) -> StoredLog:
        """Return this region's log of a name, creating its topic if needed."""
        topic, logs = topic_of(name), await self.logs()
        if (self.region, name) in logs:
            return logs[self.region, name]
        if sum(origin == self.region for origin, _ in logs) >= LOGS_MAX:
            remedy = f"a region has at most {LOGS_MAX} logs: delete the topic of an old one"
            raise InvalidChangeError("log", name, remedy)
        await self._log.create_topics([service_log_spec(topic, self._replication_factor())])
        return self._logs.setdefault((self.region, name), StoredLog(self._log, topic))
