"""Compares a copy with its source: key, value, headers, timestamp, partition and order."""

import subprocess
import tempfile
from array import array
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from benchmarks.mm2.programs import go_programs
from benchmarks.mm2.site import Site, TurnError
from benchmarks.wan.emulator import Side

READ_MAX_S: Final = 300.0
FAULTS: Final = ("missing", "repeated", "altered")


@dataclass(frozen=True, slots=True)
class Contents:
    """A topic's committed records.

    Attributes:
        digests: Of each record, by partition.
        transactional: How many were written in transactions.
    """

    digests: Mapping[int, Sequence[int]]
    transactional: int = 0

    @property
    def count(self) -> int:
        """How many records there are."""
        return sum(map(len, self.digests.values()))


def read_contents(site: Site, side: Side, topic: str, expected_count: int) -> Contents:
    """Read a topic with franz-go; waits a while for records that are still missing."""
    with tempfile.TemporaryDirectory(dir=site.folder) as folder, site.inside(side):
        arguments = [site.bootstrap(side), topic, folder, str(expected_count)]
        reader = subprocess.run(
            [str(go_programs() / "digest"), *arguments],
            capture_output=True,
            text=True,
            timeout=READ_MAX_S,
            check=False,
        )
        if reader.returncode:
            raise TurnError(f"{topic} cannot be read: {reader.stderr.strip()}")
        digests = {int(path.name): array("Q", path.read_bytes()) for path in Path(folder).iterdir()}
    return Contents(digests, int(reader.stdout))


def compare(source: Contents, copy: Contents) -> dict[str, int]:
    """Count the faults of a copy. A record that was overtaken is both missing and repeated."""
    counts = dict.fromkeys(FAULTS, 0)
    for partition in source.digests.keys() | copy.digests.keys():
        written, copied = source.digests.get(partition, ()), copy.digests.get(partition, ())
        if written == copied:
            continue
        offsets = {digest: offset for offset, digest in enumerate(written)}
        next_offset = 0
        counts["missing"] += len(written)
        for digest in copied:
            offset = offsets.get(digest)
            if offset is None:
                counts["altered"] += 1
            elif offset < next_offset:
                counts["repeated"] += 1
            else:
                next_offset = offset + 1
                counts["missing"] -= 1
    return {"records": source.count, **counts, "transactional": copy.transactional}


def verify(site: Site, source: Contents, copy: str) -> dict[str, int]:
    """Read a mirror topic, and count its faults."""
    return compare(source, read_contents(site, "b", copy, source.count))
