"""Python's side of the test vectors that the Go client must match; needs no Go."""

import json

import pytest

from connectors.encryption import KEYS_TOPIC, Encryption
from connectors.log import NewRecord, TopicSpec
from connectors.memory import MemoryCluster, MemoryLog
from dwcp.config.encryption import read_master_keys
from schemas.event_times import event_stamp, is_timed
from schemas.partitioning import partition_of
from schemas.registry import decode_event
from schemas.tokens import write_token
from schemas.written_changes import read_written
from streams.erasure.stamps import is_erasing
from tests.harness.repository import ROOT

FOLDER = ROOT / "clients" / "go" / "testdata"
VECTORS = json.loads((FOLDER / "vectors.json").read_bytes())


@pytest.mark.parametrize("vector", VECTORS["changes"])
def test_avro_means_the_same_as_the_change_in_json(vector):
    expected = read_written(json.dumps(vector["change"]).encode(), "east")
    _, change = decode_event(bytes.fromhex(vector["avro"]))

    assert {field: change[field] for field in expected} == expected
    assert partition_of(change["entity_id"], 12) == vector["partition_of_12"]


def test_an_event_time_is_a_late_stamp_below_those_of_erasures():
    _, change = decode_event(bytes.fromhex(VECTORS["timed"]["avro"]))

    assert change["hybrid_timestamp"] == event_stamp(VECTORS["timed"]["event_time"])
    assert divmod(change["hybrid_timestamp"], 1 << 16) == (1_798_902_245_123, 7_812)
    assert not is_erasing(change["hybrid_timestamp"])
    assert is_timed(change)


def test_token():
    assert write_token({10: {"east": 8}, 2: {"east": 1}}) == VECTORS["token"]


async def test_encryption():
    vector, log = VECTORS["encryption"], MemoryLog(MemoryCluster(lambda: 0))
    await log.create_topics([TopicSpec(KEYS_TOPIC, 1)])
    key = NewRecord(vector["keyId"].encode(), vector["keyRecord"].encode())
    await log.append(KEYS_TOPIC, 0, [key])

    async with Encryption(log, lambda: read_master_keys(FOLDER / "master-keys.json"), []) as keys:
        value = keys.open_value(vector["entity"], vector["ciphertext"])

    assert value == json.loads(vector["plain"])
