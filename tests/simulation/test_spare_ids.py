"""A name has one writer at a time, and goes on, when a coordinator leaves its ids stuck."""

import asyncio
import contextlib
from random import Random
from unittest.mock import patch

import pytest

from connectors.errors import TransactionAbortedError
from connectors.kafka.producer.outcomes import Purpose
from connectors.kafka.producer.spare_ids import STUCK_S, spare_id
from connectors.log import Append, NewRecord, TopicSpec
from connectors.memory import MemoryLog
from schemas.errors import LogError, WriterFencedError
from streams import topics
from streams.security import audit
from tests.harness.simulated.broker import CODES, FakeBroker
from tests.harness.simulated.mirror_clusters import Cluster
from tests.harness.waiting import pause_s

CHANGES = ("changes", 0)
SPARE = spare_id("id", 1)


@pytest.fixture
def broker():
    cluster = Cluster()
    cluster.create(TopicSpec(CHANGES[0], 1))
    return FakeBroker(cluster)


async def open_writer(broker):
    return await broker.open_writer("id")


async def open_as_release_0_5(broker):
    process = broker.new_process()
    process._markers.start_alone = lambda producer, name: producer.start([name])
    return await process.open_writer("id")


async def write(writer, text):
    await writer.append(*CHANGES, [NewRecord(b"k", text.encode())])


async def get_stuck(broker, text="a"):
    """Return a writer whose commit does not complete. Its producer epoch stays valid."""
    writer = await open_writer(broker)
    broker.stuck.add(writer.transactional.name)
    await write(writer, text)
    return writer


async def committed(broker):
    await pause_s(1)
    assert not broker.cluster.open_transactions
    return broker.cluster.values(*CHANGES).replace(" ", "")


def delay_next(broker, name, delay_s, transactional_id):
    async def send(address, request, lane):
        if type(request).__name__ == name and request.transactional_id == transactional_id:
            del broker.send
            await pause_s(delay_s)
        return await FakeBroker.send(broker, address, request, lane)

    broker.send = send


def refuse_spares(broker, code, *, is_alone_too):
    async def send(address, request, lane):
        response = await FakeBroker.send(broker, address, request, lane)
        if type(request).__name__ == "DescribeTransactions":
            for number, (_, name, *rest) in enumerate(response.transactions):
                if name != ("id" if is_alone_too else request.ids[0]):
                    response.transactions[number] = (CODES[code], name, *rest)
        elif is_alone_too and SPARE in vars(request).values():
            response.error_code = CODES[code]
        return response

    broker.send = send


def test_the_names_of_spare_ids_never_change():
    """Java gives both texts the same `hashCode`."""
    assert spare_id("dwcp-eu-west-3", 1) == "dwcp-eu-west-3.spare-1-abuzcnsmk"


async def test_a_successor_gets_past_a_stuck_abort(broker):
    broker.stuck.add("id")
    delay_next(broker, "EndTxn", 11, "id")
    with pytest.raises(WriterFencedError):
        await write(await open_writer(broker), "a")

    await write(await open_writer(broker), "b")

    assert await committed(broker) == "b"


async def test_an_owner_gets_past_its_stuck_commit_after_one_wait(broker):
    process = broker.new_process()
    writer = await process.open_writer("id")
    broker.stuck.add("id")
    await write(writer, "a")

    async with asyncio.timeout(STUCK_S + 1):
        with pytest.raises(LogError):
            await write(writer, "b")
        await write(await process.open_writer("id"), "c")

    assert await committed(broker) == "ac"


@pytest.mark.parametrize("has_one_coordinator", [True, False])
@pytest.mark.parametrize("earlier", ["", "12"], ids=["first id", "spare id"])
async def test_a_zombie_stays_fenced_when_its_commit_completes(
    broker, earlier, has_one_coordinator
):
    if not has_one_coordinator:
        refuse_spares(broker, "NOT_COORDINATOR", is_alone_too=False)
    for text in earlier:
        await get_stuck(broker, text)
    zombie = await get_stuck(broker)
    await write(await open_writer(broker), "b")
    broker._transactions[zombie.transactional.name].unnoticed.clear()  # no connection breaks

    with pytest.raises(WriterFencedError):
        await write(zombie, "z")

    assert await committed(broker) == f"{earlier}ab"


async def test_a_zombie_whose_clock_stood_still_notices_the_restart(broker):
    zombie = await get_stuck(broker)
    await open_writer(broker)
    zombie.transactional.spares.trust_from(asyncio.get_running_loop().time())
    broker.restart_coordinator()

    with pytest.raises(WriterFencedError):
        await write(zombie, "z")


async def test_only_the_successor_shares_a_transaction(broker):
    zombie = await get_stuck(broker)
    successor = await open_writer(broker)
    shared = await broker.new_process().open_shared_writer("shared", [CHANGES])
    append = Append(*CHANGES, [NewRecord(b"k", b"b")])

    await shared.append_for([(successor, append)])
    with pytest.raises(TransactionAbortedError):
        await shared.append_for([(zombie, append)])

    assert await committed(broker) == "ab"


async def test_a_spare_is_given_up_before_an_older_release_can_take_the_first_id(broker):
    await get_stuck(broker)
    spare = await open_writer(broker)
    broker.restart_coordinator()

    with pytest.raises(WriterFencedError):
        await write(spare, "z")
    await write(await open_as_release_0_5(broker), "b")

    assert await committed(broker) == "ab"


async def test_the_id_of_an_older_release_is_not_passed_over(broker):
    broker.stuck.add("id")
    with patch.object(Purpose, "timeout_ms", lambda _, wanted_ms: wanted_ms):
        await write(await open_as_release_0_5(broker), "a")

    with pytest.raises(LogError, match="restart its coordinator"):
        await open_writer(broker)


async def test_a_successor_waits_for_a_commit_that_is_on_its_way(broker):
    await get_stuck(broker)
    spare = await open_writer(broker)
    delay_next(broker, "EndTxn", 5, SPARE)
    writing = asyncio.ensure_future(write(spare, "b"))
    await pause_s(1)
    broker.restart_coordinator()

    await open_writer(broker)

    assert not broker.cluster.open_transactions
    await writing


async def test_a_spare_is_not_used_if_the_first_id_has_gone_on_meanwhile(broker):
    owner = await get_stuck(broker)
    delay_next(broker, "InitProducerId", 3, SPARE)
    opening = asyncio.ensure_future(open_writer(broker))
    await pause_s(STUCK_S + 1)
    broker.restart_coordinator()
    broker.stuck.add("id")
    await write(owner, "b")

    with pytest.raises(LogError, match="has just ended"):
        await opening


@pytest.mark.parametrize("is_restarted", [False, True])
async def test_the_lost_marker_of_a_spare_is_restored(broker, is_restarted):
    await get_stuck(broker)
    await pause_s(1)
    broker.unmarked.append(CHANGES)
    await write(await open_writer(broker), "b")
    await pause_s(1)
    if is_restarted:
        broker.restart_coordinator()

    await (await broker.new_process().open_writer_of("id", [CHANGES])).close()

    assert await committed(broker) == "ab"


async def test_the_coordinator_is_named_when_all_ids_are_stuck(broker, monkeypatch):
    monkeypatch.setattr("connectors.kafka.producer.spare_ids.SPARE_COUNT", 3)
    for _ in range(4):
        await get_stuck(broker)

    with pytest.raises(LogError, match="restart its coordinator"):
        await open_writer(broker)


async def test_a_writer_needs_no_permission_for_spare_ids(broker):
    refuse_spares(broker, "TRANSACTIONAL_ID_AUTHORIZATION_FAILED", is_alone_too=True)
    writer = await open_writer(broker)
    await pause_s(STUCK_S)

    await write(writer, "a")

    assert await committed(broker) == "a"


async def test_the_coordinator_is_named_when_spare_ids_are_not_allowed(broker):
    refuse_spares(broker, "TRANSACTIONAL_ID_AUTHORIZATION_FAILED", is_alone_too=True)
    await get_stuck(broker)

    with pytest.raises(LogError, match="restart its coordinator"):
        await open_writer(broker)


async def test_the_coordinator_is_named_when_a_stuck_id_has_also_lost_a_marker(broker):
    broker.cluster.create(TopicSpec("other", 1))
    broker.unmarked.append(CHANGES)
    await get_stuck(broker)
    broker._transactions["id"].unnoticed = {("other", 0)}

    with pytest.raises(LogError, match="restart its coordinator"):
        await broker.new_process().open_writer_of("id", [CHANGES])


async def test_a_writer_goes_on_when_an_unused_spare_id_expires(broker):
    await get_stuck(broker)
    await open_writer(broker)
    broker.restart_coordinator()
    writer = await open_writer(broker)
    await pause_s(STUCK_S)
    del broker._transactions[SPARE]

    await write(writer, "b")

    assert await committed(broker) == "ab"


async def test_a_zombie_does_not_commit_when_its_question_fails(broker):
    zombie = await get_stuck(broker)
    await write(await open_writer(broker), "b")
    broker.restart_coordinator()
    broker.unsupported.add("DescribeTransactions")

    with pytest.raises(WriterFencedError):
        await write(zombie, "z")

    assert await committed(broker) == "ab"


@pytest.mark.parametrize("unmarked", [[], [CHANGES]])
async def test_a_commit_that_is_superseded_before_its_answer_stays_possible(broker, unmarked):
    await get_stuck(broker)
    spare = await open_writer(broker)
    broker.unmarked += unmarked
    broker.unanswered.add("EndTxn")
    broker.on_unanswered = broker._transactions["id"].unnoticed.clear

    with pytest.raises(WriterFencedError) as failure:
        await write(spare, "b")
    await (await broker.new_process().open_writer_of("id", [CHANGES])).close()

    assert not failure.value.is_definite
    assert await committed(broker) == "ab"


@pytest.mark.long
async def test_used_spare_ids_do_not_make_a_writer_wait_for_strangers(broker):
    async def send(address, request, lane):
        await pause_s(0.1 if type(request).__name__ == "DescribeProducers" else 0.01)
        return await FakeBroker.send(broker, address, request, lane)

    async def keep_writing(stranger):
        while not opening.done():
            await write(stranger, "s")

    for _ in range(8):
        await get_stuck(broker)
    broker.restart_coordinator()
    strangers = [await broker.open_writer(name) for name in ("shop", "billing")]
    broker.send = send
    opening = asyncio.ensure_future(broker.new_process().open_writer_of("id", [CHANGES]))

    async with asyncio.timeout(2), asyncio.TaskGroup() as tasks:
        for stranger in strangers:
            tasks.create_task(keep_writing(stranger))
            await pause_s(0.02)  # so that one always has an open transaction
        await (await opening).close()


async def test_the_audit_log_goes_on(broker):
    broker.cluster.create(TopicSpec(topics.AUDIT, 1))
    broker.stuck.add("dwcp-west-audit")

    for number in (1, 2, 3):
        node = broker.attach(MemoryLog(broker.cluster))
        assert await audit.write_act(node, "west", 0, {}, None) == number


@pytest.mark.long_except("1")
@pytest.mark.parametrize("seed", range(2))
async def test_rivals_count_without_a_gap_or_a_repeat(broker, seed):
    """Each reads the count only when it opens its writer, so a zombie's commit would show."""
    dice = broker.dice = Random(seed)
    broker.stuck_share, broker.failures, broker.abort_losses = 0.15, 0.1, 0
    acknowledged = []

    def visible():
        stable = broker.cluster.bounds(CHANGES).last_stable_offset
        return [int(r.value) for r in broker.cluster.records(*CHANGES) if r.offset < stable]

    async def count():
        process = broker.new_process()
        for _ in range(5):
            await pause_s(dice.uniform(0, 30))
            with contextlib.suppress(LogError):
                writer = await process.open_writer("id")
                start = len(visible())
                for number in range(start, start + 6):
                    await write(writer, str(number))
                    acknowledged.append(number)
                    await pause_s(dice.choice((0, 0, 2, 40)))

    for moment_s in range(0, 300, 50):
        asyncio.get_running_loop().call_later(moment_s, broker.restart_coordinator)
    await asyncio.gather(count(), count(), count())
    await pause_s(30)

    assert visible() == [*range(len(visible()))]
    assert len(acknowledged) == len({*acknowledged} & {*visible()}) > 0
