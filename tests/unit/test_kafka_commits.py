"""What Kafka's answers say about transactions, and how much of a fetch is opened at once."""

from io import BytesIO
from unittest.mock import AsyncMock, Mock

import pytest

from connectors.batches import opening
from connectors.batches.record_batch import ZSTD, expanded, read_header, rebuilt
from connectors.kafka import log as kafka_log
from connectors.kafka.admin.groups import KafkaGroups
from connectors.kafka.cluster import Leader
from connectors.kafka.consumer.offsets import check_positions
from connectors.kafka.protocol.fetch import Fetch, FetchResponse, PartitionData
from connectors.log import EpochOffset, FetchedBatches, LogRecord

TP, TOPIC_ID = ("copy", 0), "ab" * 16
BATCH = rebuilt([LogRecord(9, 0, None, b"last", ())], 10)
PRODUCER = read_header(BATCH).producer_id


@pytest.mark.parametrize(
    ("data", "reason", "text"),
    [
        ((0, 11, 11, [], BATCH), None, ""),
        ((0, 14, 14, [(PRODUCER, 11), (77, 2)], BATCH), None, ""),
        ((1, -1, -1, [], b""), None, ""),
        ((0, 11, 11, [(PRODUCER, 6)], BATCH), "LogTruncated", "from offset 6 on"),
        ((0, 10, 6, [], b""), "OpenTransaction", "from offset 6 on"),
        ((0, 9, 9, [], b""), "LogUnavailable", "offset 9"),
    ],
    ids=["committed", "others aborted", "expired", "aborted", "hanging", "catching up"],
)
async def test_after_an_election_the_last_batch_must_still_be_committed(data, reason, text):
    async def ask(_address, request):
        if isinstance(request, Fetch):
            return FetchResponse(0, 0, {TP: PartitionData(*data, None)})
        return Mock(topics=[("copy", [(0, 0, 0, 10)])])

    cluster = Mock(ask=ask, ensure=AsyncMock(), capabilities=AsyncMock())
    cluster.by_leader.return_value = {"at": {TP: Mock(Leader, topic_id=TOPIC_ID, epoch=1)}}, {}
    error = (await check_positions(cluster, {TP: EpochOffset(10, 0)})).get(TP)
    assert (error and error.reason) == reason
    assert text in str(error)


@pytest.mark.parametrize(("code", "is_pending"), [("0000", False), ("0058", True)])
async def test_a_pending_offset_commit_is_seen(code, is_pending):
    async def ask(_address, request):
        prepared = request.prepare({9: (1, 10)})
        assert prepared.encode() == b"\2\2g\0\0%c\0" % request.require_stable
        partition = f"00000000 {7:016x} ffffffff 01 {code if request.require_stable else '0000'} 00"
        response = f"00000000 02 0267 02 0274 02 {partition} 00 0000 00 00"
        return prepared.RESPONSE_TYPE.decode(BytesIO(bytes.fromhex(response)))

    coordinators = [("g", 1, "host", 1, 0, None, {}), ("hidden", -1, "", -1, 30, None, {})]
    found = Mock(coordinators=coordinators)
    groups = KafkaGroups(AsyncMock(ask=ask, ask_any=AsyncMock(return_value=found)))
    assert await groups.has_pending_commit("g") is is_pending
    results = await groups.commits_of(["g", "hidden"])
    assert results["g"] == ({("t", 0): (7, "")}, is_pending)
    assert "GroupAuthorizationFailed" in str(results["hidden"])


async def test_a_tail_does_not_decompress_a_whole_fetch_at_once(monkeypatch):
    value = bytes(1 << 20)
    batches = [rebuilt([LogRecord(at, 0, None, value, ())], at + 1, ZSTD) for at in range(30)]
    fetched = FetchedBatches(*TP, 0, 31, 31, batches)
    reader = Mock(read=AsyncMock(side_effect=[[fetched]]), close=AsyncMock())
    monkeypatch.setattr(kafka_log, "KafkaBatchReader", lambda *_: reader)
    monkeypatch.setattr(kafka_log.KafkaLog, "_partitions", AsyncMock())
    monkeypatch.setattr(opening, "expanded", expanding := Mock(side_effect=expanded))
    tail = kafka_log.KafkaLog({"bootstrap_servers": "127.0.0.1:1"}).tail("copy", {0: 0})
    position, offsets = 0, []
    while position < 31:
        (part,) = await anext(tail)
        assert part.from_offset == position
        position = part.to_offset
        offsets += (record.offset for record in part.records)
        assert 0 <= expanding.call_count - len(offsets) < 10
    await tail.aclose()
    assert offsets == [*range(30)]
