"""The producers that services copy from `examples/producers` reach the state, in each language."""

import asyncio
import json
import shutil
import sys
from pathlib import Path

import pytest
from aiokafka import AIOKafkaProducer

from dwcp.demo.cluster import DemoRegion
from tests.harness.asking import until_document
from tests.harness.repository import ROOT

FOLDER = ROOT / "examples" / "producers"


def command(language: str) -> tuple[list[str], Path]:
    """Return how to run a language's example, and where."""
    if language == "python":
        return [sys.executable, "produce.py"], FOLDER
    program = shutil.which(language)
    if program is None:
        pytest.skip(f"there is no {language} on this machine")
    return [program, "run", "."], FOLDER / "go"


@pytest.mark.parametrize("language", ["python", "go"])
async def test_a_copied_producer_works(east: DemoRegion, language: str) -> None:
    words, folder = command(language)
    entity = f"vm-{language}"
    running = await asyncio.create_subprocess_exec(
        *words, east.broker.bootstrap, entity, "on", cwd=folder, stderr=asyncio.subprocess.PIPE
    )
    _, errors = await running.communicate()
    assert running.returncode == 0, errors.decode()

    await until_document(east, entity, {"power": "on"})


async def test_avro_python3_keeps_integers(east: DemoRegion) -> None:
    words = [sys.executable, "produce_avro.py", east.broker.bootstrap, "east", "vm-avro", "on"]
    running = await asyncio.create_subprocess_exec(*words, cwd=FOLDER)
    assert await running.wait() == 0

    expected = {"cpus": 4, "load": 0.25, "power": "on", "restarts": 1}
    await until_document(east, "vm-avro", expected)


async def test_a_transaction_of_faust_records_counts_once(east: DemoRegion) -> None:
    add = json.dumps({"entity": "vm-faust", "add": {"/n": 1}, "__faust": {"ns": "app.Change"}})
    producer = AIOKafkaProducer(bootstrap_servers=east.broker.bootstrap, transactional_id="app")
    async with producer:
        await producer.begin_transaction()
        await producer.send_and_wait("dwcp.state", add.encode(), b"vm-faust")
        await producer.abort_transaction()
        async with producer.transaction():
            for _ in range(50):
                await producer.send("dwcp.state", add.encode(), b"vm-faust")

    await until_document(east, "vm-faust", {"n": 50})
