"""A real broker loses records of `dwcp.keys` under two readers."""

import os

import pytest

from connectors.ciphertext.jwe import Key
from connectors.encryption import KEYS_TOPIC, Encryption
from connectors.log import TopicSpec
from tests.harness.clusters import OnKafka
from tests.harness.regions import new_broker, running
from tests.harness.servers import call
from tests.harness.waiting import until


@pytest.fixture
def broker(tmp_path):
    with running(new_broker(tmp_path)) as started:
        yield started


async def test_erasures_hold_and_keys_are_kept_through_a_truncation_and_a_recreation(
    broker, tmp_path
):
    texts = {}

    def reader():
        return Encryption(kafka.log, lambda: [Key("m", bytes(32))], [])

    async def encrypt(subjects):
        texts.update({subject: await first.encrypt(subject, b"secret") for subject in subjects})

    def readable(keys):
        return "".join(subject for subject, text in texts.items() if keys.decrypt(subject, text))

    async def check_and_repair(subjects):
        await until(lambda: readable(second) == subjects, 60, f"the keys of {subjects}")
        await until(lambda: "dwcp keys rewrap" in str(second.troubles()), 60, "the remedy")
        await second.rewrap()
        await until(lambda: not first.troubles() + second.troubles(), 60, "health")
        async with reader() as restarted:
            assert readable(restarted) == subjects

    kafka = OnKafka(broker.bootstrap)
    async with kafka.log:
        spec = TopicSpec(KEYS_TOPIC, 1, settings={"cleanup.policy": "compact"})
        await kafka.log.create_topics([spec])
        async with reader() as first, reader() as second:
            await encrypt("ab")
            (segment,) = tmp_path.rglob(f"{KEYS_TOPIC}-0/*.log")
            size = segment.stat().st_size
            await first.destroy("a")
            await encrypt("c")
            await until(lambda: readable(second) == "bc", 60, "the erasure")

            call(broker.stop())
            os.truncate(segment, size)
            call(broker.start())
            await first.destroy("b")
            await encrypt("defg")
            await check_and_repair("cdefg")

            await kafka.recreate(KEYS_TOPIC)
            await encrypt("hijklmnopqrstuvwxyz")
            await first.destroy("c")
            await check_and_repair("defghijklmnopqrstuvwxyz")
