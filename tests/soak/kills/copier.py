"""Command: copies strangers' topics within one cluster, by the mirror's own loops; to be killed.

Both ends run here, joined by queues instead of a link: a kill takes the mirror alone.
"""

import asyncio
import random
import sys
from typing import Final

from connectors.kafka.log import KafkaLog
from schemas.errors import DwcpError
from streams import topics
from streams.mirror.mirror import Mirror
from streams.mirror.rules.rule import Rule
from streams.mirror.settings import MirrorSettings
from tests.harness.memberships import membership_of
from tests.harness.simulated.mirror_sessions import session
from tests.harness.waiting import pause_s
from tests.soak.kills.strangers import PATTERN

SLOTS: Final = 2
RETRY_S: Final = 0.5


async def copy(bootstrap: str) -> None:
    """Copy until killed; after an error begin again, as a link does."""
    log = KafkaLog({"bootstrap_servers": bootstrap})
    specs = topics.topic_specs(topics.TopicSettings(SLOTS, replication_factor=3))
    east = Mirror(MirrorSettings("east", ("west",), SLOTS), log, membership_of("east"))
    west = Mirror(
        MirrorSettings("west", ("east",), SLOTS),
        log,
        membership_of("west"),
        [Rule("east", PATTERN)],
    )
    west.replication_factor = 3
    while True:
        try:
            await log.create_topics(
                [s for s in specs if s.name in (topics.MIRROR, topics.SETTINGS, topics.AUDIT)]
            )
            async with asyncio.TaskGroup() as tasks:
                tasks.create_task(west.run())
                ends = (east, west, frozenset(range(SLOTS)))
                tasks.create_task(session(random.Random(), *ends))
        except* DwcpError as group:
            sys.stderr.write(f"{group.exceptions}\n")
        await pause_s(RETRY_S)


if __name__ == "__main__":
    asyncio.run(copy(sys.argv[1]))
