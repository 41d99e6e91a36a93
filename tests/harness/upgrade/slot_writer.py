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

from connectors.kafka.log import KafkaLog
from connectors.kafka.transactions import Transactions
from connectors.log import NewRecord
from connectors.record_batch import ZSTD, build_batch
from schemas.errors import LogError
from streams.ownership import assignment

try:
    from streams.mirror.positions.slots import Position, Slot, Stored
except ImportError:  # an earlier release
    from streams.mirror.io.slots import Position, Slot, Stored


async def write_next(slot, topic, partition):
    position = slot.positions.get((topic, partition), Position(0, "", ""))
    batch = build_batch([NewRecord(None, str(position.offset).encode())], ZSTD)
    reached = position._replace(offset=position.offset + 1)
    await slot.commit([Stored((topic, partition), topic, [batch], reached)])


async def serve(bootstrap, topic):
    log = KafkaLog({"bootstrap_servers": bootstrap})
    while line := await asyncio.to_thread(sys.stdin.readline):
        command, *words = line.split()
        if command == "die":
            Transactions.end = lambda *_, **__: os.kill(os.getpid(), signal.SIGKILL)
        try:
            if command == "open":
                share = [assignment.Share(*map(int, words[:2]), words[2])] if words else []
                slot = Slot(log, "west", topic, 0, *share)
                await slot.open()
            else:
                await write_next(slot, topic, int(words[0]))
        except LogError as error:
            sys.stdout.write(f"{type(error).__name__}\n")
        else:
            sys.stdout.write("ok\n")


if __name__ == "__main__":
    structlog.configure(logger_factory=structlog.PrintLoggerFactory(sys.stderr))
    asyncio.run(serve(*sys.argv[1:]))
