"""Baselines follow each other, are pruned, are held within a budget, and begin flows."""

import random

import pytest

from schemas.errors import BadUnitError
from streams.links.baselines import Chain, Directory, name_bytes, train
from tests.harness.changes import ChangeDice
from transport.hde.flow import FlowDecoder, FlowEncoder
from transport.hde.unit import content_hash, read_unit_header

DICE = random.Random(2)
TEXT = DICE.randbytes(20_000)
LIMIT = 1 << 20


def version(number: int) -> bytes:
    return TEXT[:10_000] + number.to_bytes(4, "big") + TEXT[10_000:]


def test_a_chain_begins_anew_after_its_limit_and_is_pruned() -> None:
    chain, directory = Chain("ams", "ams-1", length_max=2), Directory(LIMIT)
    made = [chain.add(version(number), number) for number in range(5)]
    records = [record for record, _ in made]

    assert [record["chain"] for record in records] == [0, 1, 2, 0, 1]
    assert [bool(record["base"]) for record in records] == [False, True, True, False, True]
    assert all(len(one["unit"]) < 200 for one in records if one["base"])
    assert [len(pruned) for _, pruned in made] == [0, 0, 0, 3, 0]
    assert made[3][1] == [content_hash(version(number)) for number in range(3)]
    for number, record in enumerate(records):
        directory.take(record)
        assert directory.find(content_hash(version(number))) == version(number)


def test_who_lacks_those_before_gets_a_whole_one() -> None:
    chain, directory = Chain("ams", "ams-1"), Directory(LIMIT)
    chain.add(version(1), 1)
    record, _ = chain.add(version(2), 2)

    with pytest.raises(BadUnitError, match="is not held here"):
        directory.take(record)
    directory.take(chain.whole(3))
    assert directory.find(chain.newest.name) == version(2)


def test_a_content_that_is_not_what_its_name_says_is_refused() -> None:
    record, _ = Chain("ams", "ams-1").add(version(1), 1)
    record["name"] = name_bytes(7)

    with pytest.raises(BadUnitError, match="not what its name says"):
        Directory(LIMIT).take(record)


def test_each_region_has_its_budget_and_the_oldest_goes() -> None:
    directory = Directory(250)
    for region, size in (("ams", 100), ("iad", 200), ("ams", 101), ("ams", 102)):
        directory.take(Chain(region, "n").add(DICE.randbytes(size), 0)[0])

    assert [(one["region"], one["bytes"]) for one in directory.to_json()] == [
        ("iad", 200),
        ("ams", 101),
        ("ams", 102),
    ]
    directory.take(Chain("ams", "n").add(DICE.randbytes(999), 0)[0])
    assert [one["bytes"] for one in directory.to_json()] == [200, 999]


@pytest.mark.parametrize("count", [3, 300], ids=["as they are", "trained"])
def test_a_flow_begins_smaller_with_what_was_made_of_records(count: int) -> None:
    dice = ChangeDice(1)
    values = [dice.unit(20) for _ in range(count)]
    baseline = train(values, 8_192)
    raw = dice.unit(20)
    encoder = FlowEncoder(baseline=baseline)
    decoder = FlowDecoder(LIMIT, find={content_hash(baseline): baseline}.get)
    units = [encoder.encode(raw), encoder.encode(raw)]

    assert 0 < len(baseline) <= 8_192
    assert [decoder.decode(unit) for unit in units] == [raw, raw]
    assert len(units[0]) < len(FlowEncoder().encode(raw))
    assert [read_unit_header(unit).base for unit in units] == [content_hash(baseline), 0]


def test_a_peer_that_holds_nothing_refuses_and_the_next_epoch_names_nothing() -> None:
    encoder, decoder = FlowEncoder(baseline=TEXT), FlowDecoder(LIMIT)
    with pytest.raises(BadUnitError, match="is not held here"):
        decoder.decode(encoder.encode(b"abc"))
    encoder.reset()

    assert decoder.decode(encoder.encode(b"abc")) == b"abc"


def test_a_damaged_dictionary_is_refused() -> None:
    broken = b"\x37\xa4\x30\xec" + bytes(100)  # says that it was trained
    unit = FlowEncoder(baseline=TEXT).encode(b"abc" * 50)

    with pytest.raises(BadUnitError):
        FlowDecoder(LIMIT, find=lambda _: broken).decode(unit)
