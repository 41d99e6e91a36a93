"""A guest moves again and again while ends are killed and the link is cut: one runs, never two.

    python -m benchmarks.guest_kills [--rounds 40] [--seed 1] [--linux] [--json]

A QEMU guest counts aloud and on its qcow2 disk. Each round moves it to the other of two folders,
over an emulated 400 Mbit/s and 50 ms. In one phase of the move, the source's node is killed, the
target's is, the QEMU that waits is, or the link is cut: for 30 seconds while disks are copied, else
for 8. Twenty rounds try each fault in each phase. If the move fails, it is repeated without one.

two        both counted at once, or said the same number
none       nobody counted for a minute, or the guest did not arrive in the end
lost       completed writes that the disk lacks
leftovers  jobs, nodes, exports or settings of the move, or a QEMU with half a guest
silence_s  how long nothing was heard, at most
"""

import argparse
import contextlib
import operator
import os
import random
import sys
import tempfile
import time
from collections.abc import Callable, Iterable
from functools import partial
from itertools import cycle, islice, product
from pathlib import Path
from typing import Any, Final

from benchmarks.link.report import Row, console, machine_and_rows
from benchmarks.link.scenarios import Scenario
from benchmarks.link.site import Site, Worker, open_site
from benchmarks.wan import emulator
from benchmarks.wan.emulator import LinkShape
from streams.move.model.phases import Phase
from streams.move.status import ENDED
from tests.harness import guest
from tests.harness.guest import DISK, DISK_BYTES, Guest, qemu_img
from tests.harness.kafka import free_port

FAULTS: Final = ("source killed", "target killed", "waiting QEMU killed", "link cut")
# A fault comes at most so many seconds into its phase.
PHASES: Final = {
    Phase.CHECK: 0.1,
    Phase.DISKS: 0.6,
    Phase.MEMORY: 0.2,
    Phase.SWITCHOVER: 0.06,
    Phase.HANDOVER: 0.04,
}
VERDICTS: Final = ("two", "none", "lost", "leftovers")
DATA_BYTES: Final = 16 << 20
DISKS_CUT_S: Final = 30.0
DOWN_S: Final = 1.0
CUT_S: Final = 8.0
SLOW_S: Final = 300.0  # for a boot or a move on a busy machine
NONE_S: Final = 60.0
POLL_S: Final = 0.01
SOCKET: Final = "qmp.sock"
ENDS: Final = "benchmarks.move_ends"


def why_missing() -> str | None:
    """Say what is missing here; None when nothing is."""
    return guest.why_missing() or emulator.why_missing()


def main() -> None:
    """Run and report."""
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawTextHelpFormatter
    )
    parser.add_argument("--rounds", type=int, default=40)
    parser.add_argument("--seed", type=int, default=1)
    parser.add_argument("--linux", action="store_true", help="instead of a boot sector")
    parser.add_argument("--json", action="store_true")
    options = parser.parse_args()
    missing = why_missing()
    if missing is not None:
        sys.exit(missing)
    rows = run(
        islice(cycle(product(FAULTS, PHASES)), options.rounds), options.seed, is_linux=options.linux
    )
    machine_and_rows(rows, is_json=options.json)
    sys.exit(any(row[verdict] for row in rows for verdict in VERDICTS))


def run(
    rounds: Iterable[tuple[str, Phase]], seed: int, *, is_linux: bool, is_proxied: bool = False
) -> list[Row]:
    """Move a guest once for each fault, and return the outcomes. A proxy serves only for nodes."""
    dice = random.Random(seed)
    path = Scenario("", LinkShape(400, 50), is_proxied=is_proxied)
    rows: list[Row] = []
    with contextlib.ExitStack() as stack:
        name = stack.enter_context(tempfile.TemporaryDirectory(prefix="guest-"))
        site = stack.enter_context(open_site(path))
        first, second = Path(name) / "a", Path(name) / "b"
        _make_disk(first, dice)
        here = Guest(first / SOCKET, is_linux=is_linux)
        try:
            ways = Way(site, first, second, stack), Way(site, second, first, stack)
            _until(lambda: bool(here.counted), SLOW_S)
            for (fault, phase), way in zip(rounds, cycle(ways)):
                if phase is Phase.DISKS or dice.getrandbits(1):  # else the older copy stays
                    (way.folder / DISK).unlink(missing_ok=True)
                trial = Round(site, here, way)
                try:
                    rows.append(trial.run(fault, phase, dice.uniform(0, PHASES[phase])))
                finally:
                    here = trial.close()
                console.print(str(rows[-1]), style="dim")
                if rows[-1]["none"]:
                    break
        finally:
            here.kill()
    return rows


def _make_disk(folder: Path, dice: random.Random) -> None:
    folder.mkdir()
    with tempfile.NamedTemporaryFile() as raw:
        os.write(raw.fileno(), guest.BOOT_SECTOR)
        os.pwrite(raw.fileno(), dice.randbytes(DATA_BYTES), DISK_BYTES - DATA_BYTES)
        qemu_img("convert", "-f", "raw", "-O", "qcow2", raw.name, folder / DISK)


def _settings(qemu: Guest) -> list[Any]:
    """Return what a move must leave as it found it."""
    subjects = ("jobs", "block-exports", "migrate-capabilities", "migrate-parameters")
    nodes = qemu.ask("query-named-block-nodes")
    return [len(nodes), *(qemu.ask(f"query-{subject}") for subject in subjects)]


class Node:
    """A process with one end of a link."""

    def __init__(self, start: Callable[[], Worker], stack: contextlib.ExitStack) -> None:
        self._start = start
        self.worker = start()
        stack.callback(self._kill)

    def restart(self) -> None:
        """Kill it, and start it again."""
        self._kill()
        time.sleep(DOWN_S)
        self.worker = self._start()

    def _kill(self) -> None:
        self.worker.close()


class Way:
    """The two nodes that move guests from `origin` to `folder`."""

    def __init__(self, site: Site, origin: Path, folder: Path, stack: contextlib.ExitStack) -> None:
        self.folder = folder
        port = free_port()
        self.target = Node(partial(site.worker, "b", ENDS, "take", site.host, folder, port), stack)
        host, port = stack.enter_context(site.reach(port))
        self.source = Node(partial(site.worker, "a", ENDS, "give", host, origin, port), stack)


class Round:
    """One move of the guest that runs `here`, and what befalls it."""

    def __init__(self, site: Site, here: Guest, way: Way) -> None:
        self._site = site
        self._here = here
        self._there = Guest(way.folder / SOCKET, is_waiting=True, is_linux=self._here.is_linux)
        self._qemus = [here, self._there]
        self._settings = _settings(self._there)
        self._source = way.source
        self._target = way.target
        _until(lambda: self._source.worker.mark()["link"] == "up")

    def run(self, fault: str, phase: Phase, after_s: float) -> Row:
        """Move the guest, let the fault happen so far into a phase, and return the outcome."""
        began_s = time.monotonic()
        self._source.worker.ask("move", SOCKET)
        from_then_on = [*Phase][[*Phase].index(phase) :]
        _until(lambda: self._move()["phase"] in from_then_on)
        time.sleep(after_s)
        phase = Phase(self._move()["phase"])
        self._strike(fault, phase)
        is_one = self._settles()
        ended_s = time.monotonic()
        move = self._move()
        has_arrived = bool(self._there.counted)
        is_clean = _until(self._is_clean)
        if is_one and not has_arrived:
            is_one = self._moves_again()
        numbers = [number for one in self._qemus for number in [*one.counted]]
        heard = sorted(at for one in self._qemus for at in [*one.counted.values()] if at > began_s)
        overlaps = any(at < self._here.last_s for at in [*self._there.counted.values()])
        return {
            "fault": fault,
            "phase": phase.value,
            "after_s": round(after_s, 2),
            "move": move.get("state", "interrupted"),
            "seconds": round(ended_s - began_s, 1),
            "sent_mb": round(move.get("sent_bytes", 0) / 1e6),
            "runs": "there" if has_arrived else "here",
            "two": overlaps or len(numbers) != len(set(numbers)),
            "none": not is_one,
            "lost": len(self._last_heard().lost_writes()),
            "leftovers": not is_clean,
            "silence_s": round(max(map(operator.sub, heard[1:], heard)), 2),
            "load": round(os.getloadavg()[0]),
            "reasons": [one.get("reason") for one in (move, self._move())],
        }

    def close(self) -> Guest:
        """End all QEMUs but the one that was heard last, and return that."""
        survivor = self._last_heard()
        for one in self._qemus:
            if one is not survivor:
                one.kill()
        return survivor

    def _strike(self, fault: str, phase: Phase) -> None:
        wan = self._site.wan
        if fault == "source killed":
            self._source.restart()
        elif fault == "target killed":
            self._target.restart()
        elif wan is None:
            raise ValueError(f"{fault} needs the emulated WAN")
        elif fault == "waiting QEMU killed":
            wan.cut()  # so that it is not started between our look and the kill
            time.sleep(DOWN_S)
            if self._there.ask("query-status")["status"] != "running":
                self._there.kill()
            wan.heal()
        elif fault == "link cut":
            wan.cut()
            time.sleep(DISKS_CUT_S if phase is Phase.DISKS else CUT_S)
            wan.heal()

    def _moves_again(self) -> bool:
        self._there.kill()
        self._there = Guest(
            self._there.folder / SOCKET, is_waiting=True, is_linux=self._here.is_linux
        )
        self._qemus.append(self._there)
        self._source.worker.ask("move", SOCKET)
        return self._settles() and bool(self._there.counted)

    def _settles(self) -> bool:
        is_over = _until(self._has_ended, SLOW_S)
        ended_s = time.monotonic()
        return is_over and _until(lambda: self._last_heard().last_s > ended_s)

    def _is_clean(self) -> bool:
        """Tell whether each QEMU has ended, or runs or waits with the settings that it had."""
        try:
            return all(
                one.ask("query-status")["status"] in ("running", "inmigrate")
                and _settings(one) == self._settings
                for one in self._qemus
                if one.process.poll() is None
            )
        except (ConnectionError, ValueError):  # it is ending
            return False

    def _last_heard(self) -> Guest:
        return max(self._qemus, key=lambda one: one.last_s)

    def _move(self) -> dict[str, Any]:
        return next(reversed(self._source.worker.mark()["moves"]), {})

    def _has_ended(self) -> bool:
        return all(move["state"] in ENDED for move in self._source.worker.mark()["moves"])


def _until(is_so: Callable[[], bool], wait_s: float = NONE_S) -> bool:
    """Wait until something is so; False when it is not in time."""
    end_s = time.monotonic() + wait_s
    while not is_so():
        if time.monotonic() > end_s:
            return False
        time.sleep(POLL_S)
    return True


if __name__ == "__main__":
    main()
