"""The producers that services copy from `examples/producers` reach the state, in each language."""

import asyncio
import json
import shutil
import sys
from collections.abc import AsyncIterator
from pathlib import Path

import pytest
from aiokafka import AIOKafkaProducer

from connectors.embedded.jars import ensure_jars
from dwcp.client.http import get_json
from dwcp.demo.cluster import ClusterSettings, DemoCluster, DemoRegion
from schemas.errors import NodeError
from tests.harness.repository import ROOT
from tests.harness.waiting import until

pytestmark = pytest.mark.timeout(300)

FOLDER = ROOT / "examples" / "producers"


@pytest.fixture(scope="module")
async def region(tmp_path_factory: pytest.TempPathFactory) -> AsyncIterator[DemoRegion]:
    cluster = DemoCluster(ClusterSettings(("solo",), tmp_path_factory.mktemp("examples")))
    try:
        await cluster.start()
        yield cluster.regions["solo"]
    finally:
        await cluster.stop()


def command(language: str) -> tuple[list[str], Path]:
    """Return how to run a language's example, and where."""
    if language == "python":
        return [sys.executable, "produce.py"], FOLDER
    program = shutil.which({"java": "java", "go": "go"}[language])
    if program is None:
        pytest.skip(f"there is no {language} on this machine")
    if language == "go":
        return [program, "run", "."], FOLDER / "go"
    jars = ":".join(map(str, ensure_jars()))
    return [program, "-cp", jars, "Produce.java"], FOLDER


@pytest.mark.parametrize("language", ["python", "java", "go"])
async def test_a_copied_producer_works(region: DemoRegion, language: str) -> None:
    words, folder = command(language)
    entity = f"vm-{language}"
    running = await asyncio.create_subprocess_exec(
        *words, region.broker.bootstrap, entity, "on", cwd=folder, stderr=asyncio.subprocess.PIPE
    )
    _, errors = await running.communicate()
    assert running.returncode == 0, errors.decode()

    await until_document(region, entity, {"power": "on"})


async def until_document(region: DemoRegion, entity: str, expected: dict[str, object]) -> None:
    """Compare as text, in which 4 and 4.0 differ."""

    async def is_there() -> bool:
        try:
            found = await get_json(region.url, f"/state/{entity}")
        except NodeError:
            return False
        return json.dumps(found["document"], sort_keys=True) == json.dumps(expected, sort_keys=True)

    await until(is_there, 30, f"{entity} = {expected}")


async def test_avro_python3_keeps_integers(region: DemoRegion) -> None:
    words = [sys.executable, "produce_avro.py", region.broker.bootstrap, "solo", "vm-avro", "on"]
    running = await asyncio.create_subprocess_exec(*words, cwd=FOLDER)
    assert await running.wait() == 0

    expected = {"cpus": 4, "load": 0.25, "power": "on", "restarts": 1}
    await until_document(region, "vm-avro", expected)


async def test_a_transaction_of_faust_records_counts_once(region: DemoRegion) -> None:
    add = json.dumps({"entity": "vm-faust", "add": {"/n": 1}, "__faust": {"ns": "app.Change"}})
    producer = AIOKafkaProducer(bootstrap_servers=region.broker.bootstrap, transactional_id="app")
    async with producer:
        await producer.begin_transaction()
        await producer.send_and_wait("dwcp.state", add.encode(), b"vm-faust")
        await producer.abort_transaction()
        async with producer.transaction():
            for _ in range(50):
                await producer.send("dwcp.state", add.encode(), b"vm-faust")

    await until_document(region, "vm-faust", {"n": 50})
