"""The embedded Schema Registry: its download, and what it keeps and listens on."""

import asyncio
import hashlib
import io
import ipaddress
import socket
import tarfile

import aiohttp
import psutil
import pytest

from connectors.embedded import registry, registry_jars
from connectors.embedded.host import LOOPBACK, free_port
from connectors.embedded.registry import EmbeddedRegistry
from connectors.embedded.registry_jars import RUNNER_NAME, ensure_registry
from dwcp.cli import jars
from schemas.errors import JarDownloadError, PortInUseError, SchemaRegistryError
from streams.mirror.registry.client import Registry
from tests.harness.canned_node import CannedNode

FILES = {RUNNER_NAME: b"no jar", "lib/part.jar": bytes(30_000)}


def packed():
    archive = io.BytesIO()
    with tarfile.open(fileobj=archive, mode="w:gz", compresslevel=0) as tar:
        for name, content in FILES.items():
            member = tarfile.TarInfo(name)
            member.size = len(content)
            tar.addfile(member, io.BytesIO(content))
    return archive.getvalue()


def pin(monkeypatch, content):
    digest = hashlib.sha256(content).hexdigest()
    archive = registry_jars.ARCHIVE._replace(size_bytes=len(content), sha256=digest)
    monkeypatch.setattr(registry_jars, "ARCHIVE", archive)


@pytest.fixture
def maven(tmp_path, monkeypatch):
    """An empty cache, and a repository that is the only one and serves a small archive."""
    content = packed()
    pin(monkeypatch, content)
    monkeypatch.setenv("XDG_CACHE_HOME", str(tmp_path / "cache"))
    monkeypatch.setenv("M2_REPO", str(tmp_path / "m2"))
    monkeypatch.setenv("JGO_CONFIG_FILE", str(tmp_path / "none"))
    monkeypatch.setattr("jgo.maven._resolver._verify_remote_sha1", lambda *_: None)
    with CannedNode(200, content) as server, server.answering():
        monkeypatch.setattr("jgo.maven._core.DEFAULT_REMOTE_REPOS", {"only": server.url})
        yield server


def test_it_is_fetched_once_with_progress_and_again_after_damage(maven, capsys):
    reports = []
    runner = ensure_registry(lambda done, total, _: reports.append((done, total)))

    assert {name: (runner.parent / name).read_bytes() for name in FILES} == FILES
    assert len({done for done, _ in reports}) > 3
    assert reports[-1] == (len(packed()), len(packed()))
    jars.fetch_registry()
    assert len(maven.tokens) == 1
    assert "fetching" not in capsys.readouterr().err

    (runner.parent / "lib/part.jar").unlink()
    jars.fetch_registry()
    assert "fetching Apicurio Registry" in capsys.readouterr().err
    assert (runner.parent / "lib/part.jar").read_bytes() == FILES["lib/part.jar"]


@pytest.mark.usefixtures("maven")
def test_a_stopped_or_altered_download_leaves_nothing(tmp_path, monkeypatch):
    reports = []
    with pytest.raises(JarDownloadError, match="stopped"):
        ensure_registry(lambda *report: reports.append(report), lambda: len(reports) > 1)
    pin(monkeypatch, packed()[::-1])
    with pytest.raises(JarDownloadError, match="does not match the pinned"):
        ensure_registry()

    assert [path.suffix for path in (tmp_path / "cache" / "dwcp").iterdir()] == [".lock"]


@pytest.mark.usefixtures("maven")
async def test_a_failed_start_shows_javas_words(tmp_path):
    with pytest.raises(SchemaRegistryError, match=r"(?s)exit code 1.*runner.jar"):
        await EmbeddedRegistry(tmp_path / "registry", port=free_port()).start()


@pytest.mark.long("state/test_state_registry.py, which starts one")
@pytest.mark.timeout(400)
async def test_ids_survive_a_kill_and_only_this_machine_gets_in(tmp_path, monkeypatch):
    monkeypatch.setenv("LOG_LEVEL", "ERROR")  # a service's own, which Apicurio would obey
    server = EmbeddedRegistry(tmp_path / "a;b ü", port=free_port())
    ids = []
    async with aiohttp.ClientSession(headers={"Origin": "http://eu.example.com"}) as session:
        for schema in ('"string"', '"int"'):
            await server.start()
            try:
                url = f"{server.url}/subjects/s{len(ids)}/versions"
                async with session.post(url, json={"schema": schema}) as answer:
                    ids.append((await answer.json())["id"])
                    assert "Access-Control-Allow-Origin" not in answer.headers
                for connection in psutil.Process(server.process.pid).net_connections():
                    assert ipaddress.ip_address(
                        connection.laddr.ip.removeprefix("::ffff:")
                    ).is_loopback
            finally:
                server.process.kill()
                await server.stop()

    assert ids == [1, 2]
    monkeypatch.setattr(registry, "require_free_port", lambda _: None)  # taken just after that
    with socket.create_server((LOOPBACK, server.port)), pytest.raises(PortInUseError):
        await server.start()


@pytest.mark.long("state/test_state_registry.py, which registers schemas one by one")
@pytest.mark.timeout(400)
async def test_schemas_can_be_registered_at_the_same_time(tmp_path):
    server = EmbeddedRegistry(tmp_path / "registry", port=free_port())
    await server.start()
    try:
        client = Registry(server.url)
        await client.publish("warm-up", '"int"')
        texts = [f'{{"type": "fixed", "name": "f", "size": {size}}}' for size in range(1, 9)]
        ids = await asyncio.gather(*(client.publish(f"s{n}", t) for n, t in enumerate(texts)))
    finally:
        await server.stop()
    assert sorted(ids) == [*range(2, 10)]
