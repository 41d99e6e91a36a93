"""The checker gives the known verdicts on recorded histories."""

import gzip
import itertools
import random
import re
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from tests.harness.oracles.linearizability import NEVER, Operation, is_linearizable
from tests.harness.repository import ROOT

DATA = ROOT / "../shared/data/consensus-histories"
# Of the etcd runs 0 to 102, those that are linearizable; published with the data's origin.
GOOD_RUNS = {2, 5, 7, 18, 25, 31, 38, 45, 48, 49, 51, 53, 56, 67, 75, 76, 80, 87, 92, 98, 100, 101}
GOOD_RUNS |= {102}
RUNS = sorted(DATA.glob("jepsen__etcd_*.log"))

needs_data = pytest.mark.skipif(not RUNS, reason="no ../shared/data/consensus-histories here")


def paired(events: Iterator[tuple[str, str, Any]]) -> list[Operation]:
    """Make operations of (process, kind, what): a process has one call open at most."""
    operations: list[Operation] = []
    open_calls: dict[str, int] = {}
    for moment, (process, kind, what) in enumerate(events):
        if kind == "invoke":
            open_calls[process] = len(operations)
            operations.append(Operation(moment, NEVER, what, None))
        elif kind != "info":
            place = open_calls.pop(process)
            operations[place] = operations[place]._replace(answered=moment, answer=(kind, what))
    return operations


def etcd_events(path: Path) -> Iterator[tuple[str, str, Any]]:
    for line in path.read_text().splitlines():
        if found := re.search(r"(\d+)\s+:(\w+)\s+:(\w+)\s+(.*)", line):
            yield found[1], found[2], (found[3], found[4])


def etcd_step(state: Any, one: Operation) -> list[Any]:
    (kind, value), answer = one.asked, one.answer
    if kind == "read":
        is_unknown = answer is None or answer[1][1] == ":timed-out"
        return [state] if is_unknown or answer[1][1] == state else []
    if kind == "write":
        return [value]
    old, new = value.strip("[]").split()
    is_done = old == state
    if answer is not None and (answer[0] == "ok") != is_done:
        return []
    return [new if is_done else state]


@needs_data
@pytest.mark.parametrize("path", RUNS, ids=[path.stem for path in RUNS])
def test_runs_of_etcd_are_judged_as_published(path: Path) -> None:
    run = int(path.stem[-3:])

    assert is_linearizable(paired(etcd_events(path)), "nil", etcd_step) == (run in GOOD_RUNS)


def store_events(path: Path) -> Iterator[tuple[str, str, Any]]:
    data = path.read_bytes()
    text = (gzip.decompress(data) if path.suffix == ".gz" else data).decode()
    line_of = re.compile(r':process (\d+), :type :(\w+), :f :(\w+), :key "(.*?)", :value (.*)}')
    for line in text.splitlines():
        found = line_of.search(line)
        assert found is not None
        process, kind, what, key, value = found.groups()
        yield process, kind, (key, what, value.strip('"'))


def store_step(state: Any, one: Operation) -> list[Any]:
    _, kind, value = one.asked
    if kind == "append":
        return [state + value]
    if kind == "put":
        return [value]
    return [state] if one.answer is None or one.answer[1][2] == state else []


@needs_data
@pytest.mark.parametrize(
    "name", ["c01-bad.txt", "c10-bad.txt.gz", "c10-ok.txt.gz", "c50-ok.txt.gz"]
)
def test_runs_of_a_key_value_store_are_judged_as_published(name: str) -> None:
    operations = paired(store_events(DATA / f"kv__{name}"))
    by_key: dict[str, list[Operation]] = {}
    for one in operations:
        by_key.setdefault(one.asked[0], []).append(one)

    verdict = all(is_linearizable(each, "", store_step) for each in by_key.values())

    assert verdict == ("ok" in name)


def register(state: Any, one: Operation) -> list[Any]:
    if one.asked is None:
        return [state] if one.answer == state else []
    return [one.asked]


def test_small_histories() -> None:
    write = Operation(0, 10, 1, "ok")

    assert is_linearizable([], 0, register)
    assert is_linearizable([write, Operation(2, 3, None, 0)], 0, register)
    assert is_linearizable([write, Operation(2, 3, None, 1), Operation(4, 5, None, 1)], 0, register)
    assert not is_linearizable(
        [write, Operation(2, 3, None, 1), Operation(4, 5, None, 0)], 0, register
    )
    assert not is_linearizable([write, Operation(11, 12, None, 0)], 0, register)
    assert is_linearizable([Operation(0, NEVER, 1, None), Operation(11, 12, None, 0)], 0, register)


def generated_history(dice):
    """Five overlapping reads and writes of a register; some writes are never answered."""
    moments = dice.sample(range(10), 10)
    history = []
    for pair in zip(moments[::2], moments[1::2], strict=True):
        called, answered = sorted(pair)
        value = dice.randrange(3)
        read = Operation(called, answered, None, value)
        write = Operation(called, answered, value, "ok")
        history.append(
            dice.choice([read, read, write, write, Operation(called, NEVER, value, None)])
        )
    return history


def is_valid_order(operations):
    if any(
        later.answered < earlier.called for earlier, later in itertools.combinations(operations, 2)
    ):
        return False
    states = [0]
    for operation in operations:
        states = [after for state in states for after in register(state, operation)]
    return bool(states)


def test_generated_histories_are_judged_as_by_trying_every_order():
    histories = [generated_history(random.Random(seed)) for seed in range(300)]
    expected = [any(map(is_valid_order, itertools.permutations(history))) for history in histories]

    assert [is_linearizable(history, 0, register) for history in histories] == expected
    assert 50 < sum(expected) < 250, "both verdicts must be common"
