"""A guest moves again and again while ends are killed and the link is cut: one runs, never two.

    python -m benchmarks.guest_kills [--rounds 20] [--seed 1] [--json]

Each round moves a QEMU guest that counts aloud, over an emulated 400 Mbit/s and 20 ms. At a random
moment one of these happens: the source's node is killed, the target's is, the QEMU that waits is,
or the link is cut for 8 seconds. Nodes start again after a second. In the end one guest has to
count on. `two` are rounds in which both counted at once, `none` those in which nobody did for a
minute, `silence_s` is how long nothing was heard, at most.
"""

import argparse
import operator
import os
import random
import sys
import tempfile
import time
from collections.abc import Callable
from pathlib import Path
from typing import Final

from benchmarks.link.report import Row, console, machine_and_rows
from benchmarks.link.scenarios import Scenario
from benchmarks.link.site import Site, Worker, open_site
from benchmarks.wan import emulator
from benchmarks.wan.emulator import LinkShape
from streams.move.status import ENDED
from tests.harness import guest
from tests.harness.guest import Guest

FAULTS: Final = ("nothing", "source killed", "target killed", "waiting QEMU killed", "link cut")
FIRST_MOVE_S: Final = 5.0  # then as long as the last one took: a fault comes within it
DOWN_S: Final = 1.0
CUT_S: Final = 8.0
NONE_S: Final = 60.0
POLL_S: Final = 0.05
SOCKET: Final = "web.qmp"
ENDS: Final = "benchmarks.move_ends"


def why_missing() -> str | None:
    """Say what is missing here; None when nothing is."""
    return guest.why_missing() or emulator.why_missing()


def main() -> None:
    """Run and report."""
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawTextHelpFormatter
    )
    parser.add_argument("--rounds", type=int, default=20)
    parser.add_argument("--seed", type=int, default=1)
    parser.add_argument("--json", action="store_true")
    options = parser.parse_args()
    missing = why_missing()
    if missing is not None:
        sys.exit(missing)
    rows = run(options.rounds, options.seed)
    machine_and_rows(rows, is_json=options.json)
    sys.exit(any(row["two"] or row["none"] for row in rows))


def run(rounds: int, seed: int) -> list[Row]:
    """Move a guest so many times, and return what became of it each time."""
    dice = random.Random(seed)
    rows: list[Row] = []
    with tempfile.TemporaryDirectory(prefix="guest-") as name:
        here = Guest(Path(name) / "0" / SOCKET)
        try:
            _until(lambda: bool(here.counted))
            move_s = FIRST_MOVE_S
            for number in range(rounds):
                there = Guest(Path(name) / str(number + 1) / SOCKET, is_waiting=True)
                try:
                    with open_site(Scenario("", LinkShape(400, 20))) as site:
                        fault = FAULTS[number % len(FAULTS)]
                        rows.append(Round(site, here, there).run(fault, dice.uniform(0, move_s)))
                    if fault == "nothing":
                        move_s = rows[-1]["seconds"]
                finally:
                    gone, here = sorted((here, there), key=lambda one: one.last_s)
                    gone.kill()
                console.print(str(rows[-1]), style="dim")
        finally:
            here.kill()
    return rows


class Round:
    """One move, and what befalls it.

    Args:
        site: With a path between the two ends.
        here: The guest that runs.
        there: The QEMU that waits for it.
    """

    def __init__(self, site: Site, here: Guest, there: Guest) -> None:
        self._site, self._here, self._there = site, here, there
        self._target = self._start_target()
        self._source = self._start_source()
        _until(lambda: there.is_up and self._source.mark()["link"] == "up")

    def run(self, fault: str, after_s: float) -> Row:
        """Move the guest, let the fault happen after a time, and return what became of it."""
        here, there = self._here, self._there
        began_s = time.monotonic()
        self._source.ask("move", SOCKET)
        time.sleep(0 if fault == FAULTS[0] else after_s)
        self._strike(fault)
        is_over = _until(self._has_ended)
        ended_s = time.monotonic()
        is_one = _until(lambda: max(here.last_s, there.last_s) > ended_s)
        moves = self._source.mark()["moves"]
        self._source.close()
        self._target.close()
        heard = sorted(at for one in (here, there) for at in one.counted.values() if at > began_s)
        late = max((at for at in here.counted.values() if at < there.last_s), default=0.0)
        return {
            "fault": fault,
            "after_s": round(after_s, 1),
            "move": moves[0]["state"] if moves else "interrupted",
            "seconds": round(ended_s - began_s, 1),
            "runs": "there" if there.last_s > here.last_s else "here",
            "two": late > min(there.counted.values(), default=late),
            "none": not (is_over and is_one),
            "silence_s": round(max(map(operator.sub, heard[1:], heard)), 2),
            "load": round(os.getloadavg()[0]),
        }

    def _strike(self, fault: str) -> None:
        if fault == "source killed":
            self._source.close()
            time.sleep(DOWN_S)
            self._source = self._start_source()
        elif fault == "target killed":
            self._target.close()
            time.sleep(DOWN_S)
            self._target = self._start_target()
        elif fault == "waiting QEMU killed" and not self._there.counted:
            self._there.kill()
        elif fault == "link cut":
            assert self._site.wan is not None, "a path that is emulated"
            self._site.wan.cut()
            time.sleep(CUT_S)
            self._site.wan.heal()

    def _has_ended(self) -> bool:
        return all(move["state"] in ENDED for move in self._source.mark()["moves"])

    def _start_source(self) -> Worker:
        return self._site.worker("a", ENDS, "give", self._site.host, self._here.folder)

    def _start_target(self) -> Worker:
        return self._site.worker("b", ENDS, "take", self._site.host, self._there.folder)


def _until(is_so: Callable[[], bool]) -> bool:
    """Wait until something is so; False when it is not within a minute."""
    end_s = time.monotonic() + NONE_S
    while not is_so():
        if time.monotonic() > end_s:
            return False
        time.sleep(POLL_S)
    return True


if __name__ == "__main__":
    main()
