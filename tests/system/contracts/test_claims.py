"""What fences the holder of a claim, beside a later claim."""

import pytest

from connectors.batches.record_batch import rebuilt
from connectors.log import Append, LogRecord, NewRecord
from schemas.errors import WriterFencedError
from tests.harness.clusters import new_topic
from tests.harness.kafka import unique_topic, until_decided


@pytest.fixture
async def slot(log):
    return await new_topic(log)


@pytest.fixture
async def siblings(log, slot):
    writers = [await log.open_writer(unique_topic("writer")) for _ in range(2)]
    for writer in writers:
        await writer.claim(slot, 0, b"claim", b"generation")
    yield writers
    for writer in writers:
        await writer.close()


def position(key):
    return [NewRecord(key, b"7")]


@pytest.mark.parametrize("commits_between", [0, 2])
async def test_a_key_that_another_writer_has_written_fences(log, slot, siblings, commits_between):
    (writer, sibling), copy = siblings, await new_topic(log)
    batches = [Append(copy, 0, batches=[rebuilt([LogRecord(0, 1, None, b"repeated", ())], 1)])]
    await sibling.append(slot, 0, position(b"theirs"))
    for _ in range(commits_between):
        await writer.append(slot, 0, position(b"ours"))

    with pytest.raises(WriterFencedError):
        await writer.append_some(batches, [(slot, 0)], lambda _: [position(b"theirs")])

    await until_decided(log, slot)  # until it is aborted, that record fences the sibling too
    await sibling.append(slot, 0, position(b"theirs"))
    (last,) = await sibling.append(copy, 0, position(b"last"))
    await until_decided(log, copy)
    assert [record.key for record in (await log.read(copy, 0, 0, last + 1)).records] == [b"last"]


async def test_own_aborted_and_earlier_records_do_not_fence(cluster, slot, siblings):
    writer, sibling = siblings
    await cluster.abort(slot, 0, position(b"ours"))
    for _ in range(2):
        await writer.append(slot, 0, position(b"ours"))
        await sibling.append(slot, 0, position(b"theirs"))

    await sibling.claim(slot, 0, b"claim", b"generation")
    await sibling.append(slot, 0, position(b"ours"))


async def test_only_the_deletion_of_unseen_records_fences(cluster, slot, siblings):
    writer, sibling = siblings
    (offset,) = await sibling.append(slot, 0, position(b"theirs"))
    await cluster.truncate(slot, 0, offset)

    await sibling.append(slot, 0, position(b"theirs"))
    with pytest.raises(WriterFencedError):
        await writer.append(slot, 0, position(b"ours"))
