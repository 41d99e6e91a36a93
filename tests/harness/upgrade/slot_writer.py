"""Command: one mirror writer of whichever release is on the path, driven by lines on stdin.

`open [NUMBER TOTAL GENERATION]` starts a writer. `write PARTITION` copies the next record, whose
value is its source offset. `die PARTITION` does the same but is killed just before the commit.
Each line is answered with `ok` or the name of the error.
"""

import asyncio
import os
import signal
import sys

import structlog

from connectors.batches.record_batch import ZSTD, build_batch
from connectors.kafka.log import KafkaLog
from connectors.kafka.producer.transactions import Transactions
from connectors.log import NewRecord
from schemas.errors import LogError
from streams.mirror.positions.records import Position
from streams.mirror.positions.slot_contents import PendingWrite
from streams.mirror.positions.store import PositionStore
from streams.mirror.sharing.workload import duty_of
from streams.ownership import assignment


async def claim(log, source, *share):
    """Return the positions of slot 0, and what commits there."""
    duty = duty_of(assignment.Assignment(frozenset({0}), *share), 1)
    store = PositionStore(log, "west", source, duty)
    contents = await store.claim(0)
    return lambda: contents.positions, store.commit


async def write_next(positions, commit, topic, partition):
    position = positions().get((topic, partition), Position(0, "", ""))
    batch = build_batch([NewRecord(None, str(position.offset).encode())], ZSTD)
    reached = position._replace(offset=position.offset + 1)
    await commit([PendingWrite((topic, partition), topic, [batch], reached)])


async def serve(bootstrap, topic):
    log = KafkaLog({"bootstrap_servers": bootstrap})
    while line := await asyncio.to_thread(sys.stdin.readline):
        command, *words = line.split()
        if command == "die":
            Transactions.end = lambda *_, **__: os.kill(os.getpid(), signal.SIGKILL)
        try:
            if command == "open":
                share = [assignment.Share(*map(int, words[:2]), words[2])] if words else []
                positions, commit = await claim(log, topic, *share)
            else:
                await write_next(positions, commit, topic, int(words[0]))
        except LogError as error:
            sys.stdout.write(f"{type(error).__name__}\n")
        else:
            sys.stdout.write("ok\n")


if __name__ == "__main__":
    structlog.configure(logger_factory=structlog.PrintLoggerFactory(sys.stderr))
    asyncio.run(serve(*sys.argv[1:]))
