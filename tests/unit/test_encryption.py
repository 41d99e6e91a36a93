"""Who has the keys reads what was written; nobody else does, and nobody once they are destroyed."""

import asyncio
import contextlib
import json
import time
from collections.abc import AsyncIterator, Sequence
from pathlib import Path
from typing import Any

import pytest
from joserfc import jwe
from joserfc.jwk import OctKey

from connectors.ciphertext.jwe import Key
from connectors.encryption import DESTROYED, KEYS_TOPIC, Encryption
from connectors.log import Log, NewRecord, TopicSpec
from connectors.memory import MemoryCluster, MemoryLog
from connectors.producer import StateProducer
from connectors.records import records_until
from dwcp.config.encryption import add_master_key, read_master_keys
from schemas.errors import DecryptionError, InvalidChangeError
from streams import topics
from streams.topics import TopicSettings, topic_specs
from tests.harness.partitions import DrivenManager
from tests.harness.waiting import pause_s, until

MASTER = Key("m1", b"m" * 32)
JOSE = jwe.JWERegistry(algorithms=["dir", "A256GCM", "DEF"])


@contextlib.asynccontextmanager
async def region(
    log: Log, masters: Sequence[Key] = (MASTER,), rotate_s: float = 86_400
) -> AsyncIterator[Encryption]:
    async with Encryption(log, lambda: masters, ["patients"], rotate_s) as encryption:
        yield encryption


async def new_log() -> MemoryLog:
    log = MemoryLog(MemoryCluster(lambda: time.time_ns() // 1_000_000))
    await log.create_topics(topic_specs(TopicSettings(partition_count=1)))
    return log


def test_any_jose_library_reads_what_we_write_and_writes_what_we_read() -> None:
    theirs = OctKey.import_key(MASTER.secret)

    assert jwe.decrypt_compact(MASTER.encrypt(b"{}"), theirs, registry=JOSE).plaintext == b"{}"
    for header in ({"zip": "DEF"}, {}):
        full = {"alg": "dir", "enc": "A256GCM", "kid": "m1", **header}
        assert (
            MASTER.decrypt(jwe.encrypt_compact(full, b"hello", theirs, registry=JOSE)) == b"hello"
        )


def test_a_changed_text_is_refused() -> None:
    text = MASTER.encrypt(b"hello")
    for at in (5, len(text) // 2, len(text) - 4):
        changed = text[:at] + ("A" if text[at] != "A" else "B") + text[at + 1 :]
        with pytest.raises(DecryptionError):
            MASTER.decrypt(changed)


async def test_registers_merge_as_ciphertext_and_only_readers_with_keys_see_them() -> None:
    log = await new_log()
    async with (
        region(log) as keys,
        StateProducer(log, name="t", region="eu", encryption=keys) as states,
    ):
        await states.put("patients/1", {"name": "Ann", "city": "Ghent", "a": {"b": 1}})
        await states.patch("patients/1", {"/a/b": 2, "/note": "secret"}, remove=("/city",))
        await states.put("vm/1", {"name": "open"})
        with pytest.raises(InvalidChangeError, match="encrypted"):
            await states.add("patients/1", {"/n": 1})
        await states.flush()
        ends = await log.end_offsets(topics.STATE)
        values = [r.value async for _, r in records_until(log, topics.STATE, {0: 0}, ends)]
        assert b"open" in b"".join(filter(None, values))
        assert not any(word in b"".join(filter(None, values)) for word in (b"Ann", b"secret"))

        manager = DrivenManager("eu", 1, log)
        await manager.recover_all()
        entity = manager.view.store.get("patients/1")
        assert entity is not None
        blind = manager.view.document(entity)
        assert blind is not None
        assert set(blind) == {"jwe", "a", "note"}
        manager.view.opened = keys.open_value
        assert manager.view.document(entity) == {"name": "Ann", "a": {"b": 2}, "note": "secret"}
        await states.put("patients/1", {"jwe": blind["jwe"]})  # by a reader without keys
        await states.flush()


async def test_a_text_of_one_subject_is_not_taken_for_that_of_another() -> None:
    async with region(await new_log()) as keys:
        text = await keys.encrypt("patients/1", b"Ann")
        with pytest.raises(DecryptionError):
            keys.decrypt("patients/2", text)
        assert keys.open_value("patients/2/x", text) == text


async def test_keys_rotate_and_master_keys_are_replaced(tmp_path: Path) -> None:
    log, file = await new_log(), tmp_path / "keys.json"
    add_master_key(file)
    async with region(log, read_master_keys(file), rotate_s=0) as keys:
        texts = []
        for number in range(3):
            texts.append(await keys.encrypt("patients/1", b"%d" % number))
            await pause_s(1)
    assert len({text.partition(".")[0] for text in texts}) == 3
    old = read_master_keys(file)
    add_master_key(file)
    masters = read_master_keys(file)[:1]  # this node got the file too late, and without the old one
    async with region(log, masters) as keys:
        assert keys.decrypt("patients/1", texts[0]) is None
        assert keys.read_again() == 3
        masters += old
        assert keys.decrypt("patients/1", texts[0]) == b"0"
        assert await keys.rewrap() == 3
    async with region(log, read_master_keys(file)[:1]) as keys:
        await until(lambda: keys.decrypt("patients/1", texts[0]) == b"0", 5, "the new record")
        assert [keys.decrypt("patients/1", text) for text in texts] == [b"0", b"1", b"2"]


async def test_a_subject_that_one_region_erases_cannot_be_read_in_any() -> None:
    logs = [await new_log(), await new_log()]
    for log in logs:
        await log.create_topics([TopicSpec(f"other.{KEYS_TOPIC}", 1)])
    copying = [asyncio.ensure_future(copy(*pair)) for pair in (logs, logs[::-1])]
    async with region(logs[0]) as one, region(logs[1]) as two:
        texts = [await keys.encrypt("patients/1", b"Ann") for keys in (one, two)]
        other = await one.encrypt("patients/2", b"Bob")

        def read() -> list[Any]:
            return [keys.decrypt("patients/1", text) for keys in (one, two) for text in texts]

        await until(lambda: read() == [b"Ann"] * 4, 5, "keys of both in both")
        assert (await one.destroy("patients/1"))[0] == 2
        await until(lambda: read() == [None] * 4, 5, "the end of all")
        assert two.decrypt("patients/2", other) == b"Bob"

        async def is_replaced() -> bool:
            end = await logs[1].end_offsets(KEYS_TOPIC)
            found = [r.value async for _, r in records_until(logs[1], KEYS_TOPIC, {0: 0}, end)]
            return found[-1] == DESTROYED

        await until(is_replaced, 5, "the end of the key in the other region's own topic")
    for one_copy in copying:
        one_copy.cancel()
    async with region(logs[1]) as again:
        assert [again.decrypt("patients/1", text) for text in texts] == [None, None]


async def test_an_erased_key_does_not_return_from_a_copy_that_nobody_writes_any_more() -> None:
    log, texts = await with_keys_of("gone")
    async with region(log) as keys:
        assert (await keys.destroy("patients/1"))[0] == 1

    later = await new_log()
    for topic in (KEYS_TOPIC, f"gone.{KEYS_TOPIC}"):
        await fill(later, topic, await compacted(log, topic))
    async with region(later) as keys:
        assert [keys.decrypt(*one) for one in texts.items()] == [None, b"data"]


async def test_an_erased_key_leaves_the_copy_of_an_evicted_region_and_of_no_other() -> None:
    log, texts = await with_keys_of("away", "gone")
    before = await compacted(log, f"away.{KEYS_TOPIC}")
    async with region(log) as keys:
        await keys.destroy("patients/1")

    async def is_erased() -> bool:
        stolen = await new_log()
        await fill(stolen, KEYS_TOPIC, await compacted(log, f"gone.{KEYS_TOPIC}"))
        async with region(stolen) as thief:
            return [thief.decrypt(*one) for one in texts.items()] == [None, b"data"]

    keys = Encryption(log, lambda: [MASTER], ["patients"])
    keys.evicted = lambda: ["gone", "never-copied"]
    async with keys:
        await until(is_erased, 5, "the end of the key in the copy")
    assert await compacted(log, f"away.{KEYS_TOPIC}") == before


async def with_keys_of(*regions: str) -> tuple[MemoryLog, dict[str, str]]:
    """Return a log with copies of other regions' keys, and what these encrypted by subject."""
    theirs, log = await new_log(), await new_log()
    async with region(theirs) as keys:
        texts = {one: await keys.encrypt(one, b"data") for one in ("patients/1", "patients/2")}
    for name in regions:
        await fill(log, f"{name}.{KEYS_TOPIC}", await compacted(theirs, KEYS_TOPIC))
    return log, texts


async def compacted(log: Log, topic: str) -> list[NewRecord]:
    """Return what Kafka keeps in the end: the last record of each key, and no tombstones."""
    end = await log.end_offsets(topic)
    last = {r.key: r.value async for _, r in records_until(log, topic, {0: 0}, end)}
    return [NewRecord(key, value) for key, value in last.items() if value is not None]


async def fill(log: Log, topic: str, records: list[NewRecord]) -> None:
    await log.create_topics([TopicSpec(topic, 1)])
    if records:
        await log.append(topic, 0, records)


async def copy(source: MemoryLog, target: MemoryLog) -> None:
    """Do what the mirror does."""
    async for ranges in source.tail(KEYS_TOPIC, {0: 0}):
        records = [NewRecord(record.key, record.value) for record in ranges[0].records]
        await target.append(f"other.{KEYS_TOPIC}", 0, records)


def test_a_file_without_keys_is_refused(tmp_path: Path) -> None:
    file = tmp_path / "keys.json"
    file.write_text(json.dumps({"keys": []}))
    with pytest.raises(Exception, match="dwcp keys new"):
        read_master_keys(file)
