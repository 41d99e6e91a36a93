"""How `dwcp.testing` chooses where Kafka runs, and what it asks of an engine; against a mock."""

import asyncio

import pytest
from testcontainers.core.config import testcontainers_config
from testcontainers.core.container import Reaper

from dwcp.testing.containers import ContainerBroker, choose_backend
from schemas.errors import BrokerStartError, ConfigError
from tests.harness.containers.mock_engine import MockEngine
from tests.harness.waiting import until


@pytest.fixture(autouse=True)
def _no_engine_of_the_machine(monkeypatch, tmp_path):
    monkeypatch.setenv("DOCKER_HOST", f"unix://{tmp_path}/none")
    monkeypatch.setattr(testcontainers_config, "tc_properties", {})
    monkeypatch.setattr("testcontainers.core.utils.inside_container", lambda: False)


@pytest.fixture
async def mock(monkeypatch, tmp_path):
    engine = MockEngine()
    async with engine.serving() as engine.address:
        monkeypatch.setenv("DOCKER_HOST", engine.address)
        monkeypatch.setenv("TESTCONTAINERS_DOCKER_SOCKET_OVERRIDE", f"{tmp_path}/none")
        monkeypatch.setattr(testcontainers_config, "ryuk_disabled", False)
        yield engine
        await asyncio.to_thread(Reaper.delete_instance)


async def chosen(wanted):
    backend, _ = await asyncio.to_thread(choose_backend, wanted)
    return backend


def test_without_an_engine_only_auto_falls_back():
    assert choose_backend("auto") == ("embedded", "no container engine answers")
    with pytest.raises(ConfigError, match="no container engine"):
        choose_backend("containers")


@pytest.mark.usefixtures("mock")
async def test_an_engine_is_used_unless_the_environment_says_otherwise(monkeypatch):
    monkeypatch.setenv("DWCP_TEST_BACKEND", "embedded")

    assert (await chosen("auto"), await chosen(None)) == ("containers", "embedded")


async def test_the_engine_in_testcontainers_properties_is_found(mock, monkeypatch, tmp_path):
    monkeypatch.setenv("DOCKER_HOST", f"unix://{tmp_path}/none")
    testcontainers_config.tc_properties["tc.host"] = mock.address

    assert await chosen("auto") == "containers"


@pytest.mark.usefixtures("mock")
@pytest.mark.parametrize(
    ("name", "value"),
    [("docker_client.DockerClient.host", "127.0.0.2"), ("utils.inside_container", True)],
)
async def test_auto_avoids_an_engine_whose_loopback_is_not_ours(monkeypatch, name, value):
    monkeypatch.setattr(f"testcontainers.core.{name}", lambda *_: value)

    assert (await chosen("auto"), await chosen("containers")) == ("embedded", "containers")


async def test_brokers_that_start_together_share_ryuk_and_listen_on_loopback(mock):
    brokers = [ContainerBroker() for _ in range(4)]

    await asyncio.gather(*(broker.start() for broker in brokers), return_exceptions=True)
    ports = [settings["HostConfig"]["PortBindings"]["9092/tcp"] for settings in mock.brokers]
    await asyncio.gather(*(broker.stop() for broker in brokers))

    published = {f"{port['HostIp']}:{port['HostPort']}" for (port,) in ports}
    assert published == {broker.bootstrap for broker in brokers}
    assert ["ryuk" in name for name in mock.containers] == [True]


@pytest.mark.parametrize(
    ("failing", "cause"),
    [("pull", "access denied"), ("start", "already allocated"), (None, "OutOfMemoryError")],
)
async def test_a_failed_start_names_cause_and_remedy_and_leaves_no_broker(mock, failing, cause):
    mock.failing = failing
    broker = ContainerBroker()

    with pytest.raises(BrokerStartError, match=f"(?s)DWCP_TEST_BACKEND=embedded.*{cause}"):
        await broker.start()
    await broker.stop()

    assert not mock.brokers


async def test_an_interrupted_start_leaves_no_broker(mock):
    mock.may_create.clear()
    broker = ContainerBroker()
    starting = asyncio.create_task(broker.start())
    await until(lambda: mock.is_creating or starting.done(), 60, "the first request to create")

    assert starting.cancel()
    mock.may_create.set()
    await broker.stop()

    assert ["ryuk" in name for name in mock.containers] == [True]
