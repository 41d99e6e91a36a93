"""The fleet of `make bench-state` as input: each VM once, and then changes of known ones."""

import itertools
from collections.abc import Iterator

from benchmarks.hde.bench import Event
from benchmarks.hde.records import events_of
from benchmarks.hde.streams import Plan
from benchmarks.state_rates.fleet import BATCH_CHANGES, START_S, Fleet, Shape
from connectors.log import LogRecord


def fleet_events(shape: Shape, plan: Plan, *, in_turn: bool) -> Iterator[Event]:
    """Yield `entity_count` first changes and `event_count` more, five in a millisecond."""
    fleet = Fleet(plan.entity_count, "eu-west", 1, plan.seed)
    for vm in fleet.ids:
        fleet.move(vm)  # what a patch applies to
    turns = itertools.islice(itertools.cycle(fleet.ids), plan.event_count)
    vms = [*fleet.ids, *(turns if in_turn else fleet.at_random(plan.event_count))]
    for start in range(0, len(vms), BATCH_CHANGES):
        messages = fleet.messages(shape, vms[start : start + BATCH_CHANGES])
        for number, (key, value, _) in enumerate(messages, start):
            record = LogRecord(0, START_S * 1_000 + number // 5, key, value, ())
            yield from events_of(record) if shape is Shape.BATCH else (record,)
