"""`make bench-state` notices a wrong result, and judges its aims."""

import json

import pytest

from benchmarks.state_rates.aims import judge, judge_everyday
from benchmarks.state_rates.everyday import PACED, THIS_TREE, SteadyRow, WriterRow
from benchmarks.state_rates.fleet import Fleet, Shape
from streams.state.crdt.outcomes import Position
from streams.state.crdt.partition import PartitionState
from tests.harness.releases import SIXTH


@pytest.mark.parametrize("shape", Shape)
def test_the_check_finds_a_lost_change_and_a_lost_or_foreign_entity(shape):
    fleet, state = Fleet(5, "east", partition_count=1), PartitionState(0, 1)

    def apply(messages):
        for message in messages:
            offset = state.vector.get("east", 0)
            state.apply(message.value, Position("east", offset, 1_000 + offset))
        return [(vm, entity.materialise()) for vm, entity in state.entities.items()]

    documents = apply(fleet.messages(Shape.PUT, fleet.ids))
    later = fleet.messages(shape, fleet.ids[:2])
    assert fleet.wrong_count(documents) == 2

    documents = apply(later)
    assert fleet.wrong_count(documents) == 0
    assert fleet.wrong_count(documents[1:]) == 1
    assert fleet.wrong_count([*documents, ("stranger", {})]) == 1
    assert 880 < len(json.dumps(documents[-1][1], separators=(",", ":"))) < 900


def node(cpu_us, memory_mb):
    return {"cpu_us": cpu_us, "memory_mb": memory_mb, "idle_memory_mb": 100}


def row(fleet, memory_mb, **changed):
    nodes = {"east-1": node(45, memory_mb), "west-1": node(40, 100)}
    costs = {"node_cpu_us": 45, "floor_cpu_us": 10, "event_bytes": 950, "wire_bytes": 40}
    return {"name": "put", "fleet": fleet, "nodes": nodes, "document_bytes": 900, "wrong": {}} | (
        costs | changed
    )


def test_aims_are_met_missed_failed_or_not_measured():
    rows = [row(20_000, 200, zstd_bytes=320), row(200_000, 452, wrong={"west": 1})]

    assert [(aim["value"], aim["verdict"]) for aim in judge(rows, [])] == [
        (4.5, "met"),
        (8, "met"),
        (23.75, "missed"),
        (4.5, "failed"),
        (None, "failed"),
        (500, "missed"),
        (None, "not measured"),
        (None, "not measured"),
    ]


def test_several_nodes_count_together_and_are_compared_with_one():
    nodes = {f"{region}-{n}": node(25, 170) for region in ("east", "west") for n in (1, 2)}
    aims = judge([row(1_000, 0, nodes=nodes, node_cpu_us=25)], [], [row(1_000, 200)])

    values = [(aim["value"], aim["verdict"]) for aim in aims[:3]]
    assert values == [(5, "missed"), (0.56, "met"), (0.7, "missed")]


def test_everyday_aims_compare_rows_of_the_same_case():
    steady = [
        SteadyRow(THIS_TREE, 4, 200, 0.3, 0.5, 250, 0, all_nodes_cores=0.6),
        SteadyRow(PACED, 4, 200, 0.3, 0.5, 250, 0, all_nodes_cores=0.56),
        SteadyRow(SIXTH, 12, 200, 0.9, 0.9, 900, 0, all_nodes_cores=1.8),
        SteadyRow(SIXTH, 4, 200, 0.5, 0.9, 800, 0, all_nodes_cores=0.8),
    ]
    writers = [
        WriterRow(THIS_TREE, 4, "put", 1, 100, 9, 20, 900, 900, 9),
        WriterRow(THIS_TREE, 4, "add with a key", 32, 100, 9, 20, 900, 900, 9),
        WriterRow(THIS_TREE, 4, "put with a key", 32, 300, 9, 20, 900, 900, 9),
        WriterRow(SIXTH, 4, "put with a key", 32, 100, 9, 20, 900, 900, 9),
        WriterRow("floor", 12, "put", 32, 100, 9, 20, 900, 900, 9),
        WriterRow("floor", 4, "put", 32, 100, 9, 20, 200, 900, 9),
    ]

    aims = judge_everyday(*([row._asdict() for row in rows] for rows in (steady, writers)))

    assert [(aim["value"], aim["verdict"]) for aim in aims] == [
        (0.75, "met"),
        (0.7, "missed"),
        (None, "not measured"),
        (4.5, "met"),
        (4.5, "missed"),
        (3, "met"),
    ]
