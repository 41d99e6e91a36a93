"""All slots of a node share a writer, and trouble with one of them stays there."""

import pytest

from connectors.log import TopicSpec
from connectors.memory import MemoryWriter
from schemas.errors import LogUnavailableError
from streams import topics
from streams.mirror.io.writer import SUSPECT_GROUPS
from tests.simulation.mirror import SLOTS
from tests.simulation.mirror_pair import with_pair
from tests.support.waiting import pause_s

WIDE = 200


@pytest.fixture
def transactions(monkeypatch):
    """The partitions of each transaction. One that includes a `poisoned` partition fails."""
    append_all = MemoryWriter.append_all

    class Transactions(list):
        poisoned = None

    async def recording(writer, appends):
        recorded.append({append[:2] for append in appends})
        if recorded.poisoned in recorded[-1]:
            raise LogUnavailableError("no partition is named")
        return await append_all(writer, appends)

    recorded = Transactions()
    monkeypatch.setattr(MemoryWriter, "append_all", recording)
    return recorded


async def mirror_wide(pair):
    pair.east.create(TopicSpec("wide", WIDE))
    await pair.mirror("", "wide")


def write_all(pair, word):
    for partition in range(WIDE):
        pair.write(word, ("wide", partition))


def lacking(pair, words):
    return [p for p in range(WIDE) if pair.copied(("east.wide", p)) != words]


@with_pair
async def test_one_transaction_carries_all_slots(pair, transactions):
    await mirror_wide(pair)
    transactions.clear()

    write_all(pair, "a")
    await pause_s(2)

    assert lacking(pair, "a") == []
    (with_records,) = (tps for tps in transactions if any(tp[0] == "east.wide" for tp in tps))
    assert {(topics.MIRROR, number) for number in range(SLOTS)} <= with_records


@pytest.mark.parametrize("slot", [0, SLOTS - 1])
@pytest.mark.parametrize("is_from_start", [True, False])
@with_pair
async def test_a_slot_without_a_leader_holds_up_no_other(pair, transactions, slot, is_from_start):
    if is_from_start:
        pair.west.leaderless.add((topics.MIRROR, slot))
    await mirror_wide(pair)
    pair.west.leaderless.add((topics.MIRROR, slot))

    write_all(pair, "a")
    row = await pair.settled("wide")

    assert lacking(pair, "a") == [*range(slot, WIDE, SLOTS)]
    held_up = [int(p) for p, copy in row["partitions"].items() if copy["state"] != "up"]
    assert (sorted(held_up), row["cause"]) == (lacking(pair, "a"), "NoLeader")
    await pause_s(15)
    transactions.clear()
    await pause_s(15)
    assert transactions == []  # the other slots are not claimed again at each retry

    pair.west.leaderless.clear()
    assert (await pair.settled("wide"))["state"] == "up"
    assert lacking(pair, "a") == []


@with_pair
async def test_a_culprit_that_kafka_does_not_name_is_found_in_few_transactions(pair, transactions):
    await mirror_wide(pair)
    transactions.clear()
    transactions.poisoned = ("east.wide", 77)

    write_all(pair, "a")
    row = await pair.settled("wide")

    assert lacking(pair, "a") == [77]
    assert [p for p, copy in row["partitions"].items() if copy["state"] != "up"] == ["77"]
    with_records = [tps for tps in transactions if any(tp[0] == "east.wide" for tp in tps)]
    assert len(with_records) < 3 * SUSPECT_GROUPS

    transactions.poisoned = None
    await pause_s(60)
    assert lacking(pair, "a") == []
