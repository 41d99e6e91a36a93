"""Bugs of the mirror that its simulation has to find; hunted in `tests.simulation.mirror`."""

from typing import Final

from tests.simulation.planting import Mutant

_SLOT: Final = "streams.mirror.io.slots:Slot"
_TARGET: Final = "streams.mirror.io.target:MirrorTarget"

MIRRORING: Final = (
    Mutant(  # found in the real code
        "mirror: positions are read up to the end that a broker tells",
        f"{_SLOT}._read_positions",
        "at = starts[self._number]",
        "at, offset = starts[self._number], (await self._log.end_offsets("
        "topics.MIRROR, [self._number]))[self._number] - 1",
    ),
    Mutant(  # found in the real code
        "mirror: an operator's decision is carried out by each node",
        f"{_TARGET}._resume",
        "self._reached(copy) != known.trouble_at",
        "False",
    ),
    Mutant(
        "mirror: positions are stored behind the records, not with them",
        f"{_SLOT}._commit",
        "await writer.append_all(appends)",
        "await writer.append_all(appends[:-1] or appends); await writer.append_all(appends[-1:])",
    ),
    Mutant(
        "mirror: writers of a slot with different transactional ids do not fence each other",
        f"{_SLOT}._read_positions",
        "json.dumps([self._source])",
        "json.dumps([self._source, writer._name])",
    ),
    Mutant(
        "mirror: what another node stored meanwhile is not looked at",
        f"{_TARGET}._is_next",
        "slot.positions.get(copy.place) != copy.position",
        "False",
    ),
    Mutant(
        "mirror: ranges whose schemas are known overtake others",
        f"{_TARGET}._translate",
        "async with copy.turn:",
        "async with asyncio.Lock():",
    ),
)
