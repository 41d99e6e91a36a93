"""Bytes of a state flow with automatic baselines, their transfer included, against none.

    python -m benchmarks.hde.baselines [--data DIR] [--json]

A node's own `Baselines` decides after every 400 changes, on an in-memory log. Units are counted as
encoded, without frames or TLS. A new session begins from nothing, as after the peer's restart.
A set of files becomes a stream by writing its documents in random order, each with a new revision.
"""

import argparse
import asyncio
import itertools
import json
import random
import sys
from collections.abc import Callable, Iterable, Iterator, Sequence
from pathlib import Path
from typing import Final, NamedTuple

from benchmarks.hde.bench import changes_of, unit_of
from benchmarks.hde.documents import START_S, check_folders
from benchmarks.hde.streams import DATA, Plan, open_stream
from benchmarks.state_rates.fleet import Fleet, Shape
from connectors.log import LogRecord, NewRecord, TopicSpec
from connectors.memory import MemoryCluster, MemoryLog
from dwcp.inputs.documents import EntityDocument
from schemas.registry import encode_event
from streams import topics
from streams.links.io.baselines import Baselines, BaselineSettings
from streams.links.io.outbound_settings import OutboundSettings
from streams.links.status import SenderStatus
from streams.security.io.lease import Lease
from streams.security.residency import Residency
from transport.hde.flow import FlowEncoder
from transport.hde.unit import compact_unit
from transport.session.events import Identity, LinkSettings

FOLDERS: Final = ("libvirt-domain-xml", "nova-vm-objects", "openshift-cluster-objects")
INTERVALS: Final = 24
INTERVAL_CHANGES: Final = 400
UNIT_CHANGES: Final = (1, 100)
_CHANGES: Final = INTERVALS * INTERVAL_CHANGES
_PARTITIONS: Final = 4
_CACHE_BYTES: Final = 64 << 20
# Whether the session ends, by the number of baselines made so far.
LINKS: Final[dict[str, Callable[[int], bool]]] = {
    "steady": lambda _made: False,
    "restarts": lambda _made: True,
    "restarts until a baseline is sent": lambda made: not made,
}


class Outcome(NamedTuple):
    """Bytes with baselines, in per cent above those without: at the end, and the most ever."""

    extra_percent: float
    peak_percent: float
    baselines: int


def fleet_records(size: int, count: int) -> list[LogRecord]:
    """Return changes of random VMs of the generated fleet."""
    fleet = Fleet(size, "east", 1)
    messages = enumerate(fleet.messages(Shape.PUT, fleet.at_random(count)))
    return [LogRecord(number, number, key, value, ()) for number, (key, value, _) in messages]


def _records(documents: Iterable[EntityDocument]) -> list[LogRecord]:
    return [
        LogRecord(at, at, change["entity_id"].encode(), encode_event("StateChange", {**change}), ())
        for at, change in enumerate(changes_of(documents))
    ]


def _files(folder: Path) -> Iterator[EntityDocument]:
    contents = [path.read_text() for path in sorted(folder.rglob("*.xml"))]
    contents += [json.loads(path.read_text()) for path in sorted(folder.rglob("*.json"))]
    numbers = random.Random(1).choices(range(len(contents)), k=_CHANGES)
    for revision, number in enumerate(numbers):
        document = {"revision": revision, "content": contents[number]}
        yield EntityDocument(START_S * 1_000 + revision, f"file-{number}", "file", document, None)


def _data_sets(data: Path) -> Iterator[tuple[str, list[LogRecord]]]:
    check_folders(data, FOLDERS)
    for size in (100, 20_000):
        yield f"fleet of {size:,}", fleet_records(size, _CHANGES)
    for name in FOLDERS:
        yield name, _records(_files(data / name))
    for name in ("vm", "node", "pod"):
        yield name, _records(open_stream(name, Plan(1_000, _CHANGES, data=data)))


def _encoder(baseline: bytes = b"") -> FlowEncoder:
    encoder = FlowEncoder(baseline=baseline)
    encoder.granted_bytes = _CACHE_BYTES
    return encoder


def _no_identity() -> Identity:
    raise AssertionError("this sender never dials")


async def compare(records: Sequence[LogRecord], unit_changes: int, link: str) -> Outcome:
    """Send the same units with baselines and without, over one of the `LINKS`."""
    log = MemoryLog(MemoryCluster(lambda: 0))
    await log.create_topics([TopicSpec(topics.STATE, _PARTITIONS), TopicSpec(topics.BASELINES, 1)])
    status = SenderStatus("west", "", state="up", sessions=1)
    sender = OutboundSettings(_no_identity, LinkSettings(), (), status)
    settings = BaselineSettings(is_automatic=True)
    baselines = Baselines(
        "east", "east-1", log, [sender], settings, Residency(), Lease.within_process(), dict
    )
    ours, rival = _encoder(), _encoder()
    transfer_bytes = rival_bytes = 0
    percents = []
    for first in range(0, len(records), INTERVAL_CHANGES):
        written = records[first : first + INTERVAL_CHANGES]
        for record in written:
            new = NewRecord(record.key, record.value, record_time_ms=record.record_time_ms)
            await log.append(topics.STATE, record.offset % _PARTITIONS, [new])
        for start in range(0, len(written), unit_changes):
            raw = unit_of(written[start : start + unit_changes], first + start)
            status.note(topics.STATE, compact_unit(ours.encode(raw)), len(raw), 0)
            rival_bytes += len(compact_unit(rival.encode(raw)))
        await baselines.review()
        if sender.links.baseline is not None:
            name, value = sender.links.baseline
            transfer_bytes += len(value)
            sender.links.note_taken(name)
        percents.append(100 * ((status.encoded_bytes + transfer_bytes) / rival_bytes - 1))
        if LINKS[link](baselines.made_count):
            status.sessions += 1
            ours, rival = _encoder(baselines.baseline(sender)), _encoder()
    return Outcome(round(percents[-1], 2), round(max(percents), 2), baselines.made_count)


def main() -> None:
    """Measure and report."""
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawTextHelpFormatter
    )
    parser.add_argument("--data", type=Path, default=DATA)
    parser.add_argument("--json", action="store_true")
    options = parser.parse_args()
    rows = []
    for name, records in _data_sets(options.data):
        for unit_changes, link in itertools.product(UNIT_CHANGES, LINKS):
            outcome = asyncio.run(compare(records, unit_changes, link))
            case = {"data": name, "unit_changes": unit_changes, "link": link}
            rows.append(case | outcome._asdict())
            (sys.stderr if options.json else sys.stdout).write(
                f"{name:26}{unit_changes:4} to a unit  {link:34}{outcome.extra_percent:+7.2f} %, "
                f"at most {outcome.peak_percent:+.2f} %, {outcome.baselines} baselines\n"
            )
    if options.json:
        sys.stdout.write(json.dumps({"rows": rows}) + "\n")


if __name__ == "__main__":
    main()
