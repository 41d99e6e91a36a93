"""Three regions with `compliance: true`, through erasures and a replacement of their CA.

One CA vouches for links, HTTPS, the brokers and their clients. Each region has three brokers.
"""

import asyncio
import contextlib
import json
import shlex
import shutil

import pytest

from dwcp.certs.authority import Authority
from dwcp.client.http import NodeAccess, get_json, post_json
from dwcp.config.encryption import add_master_key
from dwcp.demo.node import READY_S, NodeProcess
from dwcp.demo.shaper import ShapedLink
from schemas.errors import NodeError
from streams import topics
from tests.harness.cli import dwcp, typed
from tests.harness.stock import StockKafka
from tests.harness.tls_brokers import BrokerJvm, TlsBrokers
from tests.harness.waiting import pause_s, until

pytestmark = [
    pytest.mark.long("web/test_replaced_credentials.py"),
    pytest.mark.skipif(not shutil.which("javac"), reason="needs javac"),
    pytest.mark.timeout(900),
]

NODE_COUNTS = {"east": 2, "west": 1, "south": 1}
READ, WRITE = "r" * 32, "w" * 32
IDLE_S = 16  # aiohttp closes a node's idle connections after 15 s
WAIT_S = 120


class HttpsNode(NodeProcess):
    def __init__(self, name, folder, access):
        super().__init__(name, folder)
        self.url = self.url.replace("http:", "https:")
        self._access = access

    async def get(self, path):
        return await get_json(self.url, path, self._access)

    async def post(self, path, body):
        return await post_json(self.url, path, body, self._access)

    async def _wait_until_ready(self, process, _log_start):
        async def is_ready():
            assert process.exit_code is None, self.last_words()
            await pause_s(0.5)
            with contextlib.suppress(NodeError):
                return (await self.get("/ready"))["is_ready"]
            return False

        await until(is_ready, READY_S, f"the start of {self.name}")


class Federation(contextlib.AsyncExitStack):
    """Residency lets `patients` reach east and west, but not south."""

    def __init__(self, folder):
        super().__init__()
        self.folder = folder
        self.authority = Authority(folder / "certs")
        self.ca = self.authority.init("novacron").path
        for name in (*NODE_COUNTS, "kafka"):
            self.authority.issue(name, hosts=["127.0.0.1"])
        add_master_key(folder / "keys.json")
        access = NodeAccess(ca=self.ca, read_token=READ, write_token=WRITE)
        self._jvm = BrokerJvm(folder / "jvm")
        self.kafkas = {
            name: TlsBrokers(self._jvm, folder / name, self.ca, folder / "certs/kafka.pem")
            for name in NODE_COUNTS
        }
        self.regions = {
            name: [HttpsNode(f"{name}-{n}", folder / f"{name}-{n}", access) for n in range(count)]
            for name, count in NODE_COUNTS.items()
        }
        self.nodes = [node for nodes in self.regions.values() for node in nodes]
        self.links = {
            node: ShapedLink("127.0.0.1", node.link_port, delay_ms=2.0) for node in self.nodes
        }
        self._addresses = {}

    async def start(self):
        for node, link in self.links.items():
            self.push_async_callback(link.stop)
            self._addresses[node] = f"127.0.0.1:{await link.start()}"
        await self.enter_async_context(self._jvm)
        self.push_async_callback(self._kill_nodes)
        await asyncio.gather(*(kafka.start() for kafka in self.kafkas.values()))
        for name in self.regions:  # all at once, they would make more handshakes than two cores can
            await self._start_region(name)

    async def command(self, *words):
        """In this process, which saves the start of another."""
        result = await typed(shlex.join(map(str, words)))
        assert result.exit_code == 0, result.output

    async def until_healthy(self):
        verdicts = {}

        async def are_healthy():
            await pause_s(0.5)
            for node in self.nodes:
                status = await node.get("/status")
                verdicts[node.name] = (status["health"], status["problems"])
            return all(health == "ok" for health, _ in verdicts.values())

        try:
            await until(are_healthy, WAIT_S, "good health")
        except TimeoutError:
            pytest.fail(f"not healthy: {verdicts}")

    async def _start_region(self, name):
        path = self.folder / f"{name}.yaml"
        path.write_text(json.dumps(self._config(name)))
        await self.command("config", "check", path)
        await self.command("quota", "set", "--produce-mib=10", "--consume-mib=50", "--config", path)
        await asyncio.gather(*(node.start(self._config(name)) for node in self.regions[name]))

    def _config(self, name):
        certs = self.authority.folder
        tls = {"ca": str(self.ca), "cert": f"{certs}/{name}.pem", "key": f"{certs}/{name}.key"}
        others = {other: nodes for other, nodes in self.regions.items() if other != name}
        return {
            "region": name,
            "compliance": True,
            "kafka": {
                "bootstrap": self.kafkas[name].secure_bootstrap,
                "client": {"security_protocol": "SSL", **tls},
            },
            "state": {"partition_count": 2},
            "forecast": {"enabled": False},
            "placement": {"enabled": False},
            "link": {"tls": tls, "silence_ms": 20_000},
            "peers": {other: [*map(self._addresses.get, nodes)] for other, nodes in others.items()},
            "web": {
                "tls": tls,
                "read_token": {"env": "DWCP_READ_TOKEN"},
                "write_token": {"env": "DWCP_WRITE_TOKEN"},
                "regions": {other: nodes[0].url for other, nodes in others.items()},
            },
            "encryption": {"keys": str(self.folder / "keys.json"), "key_spaces": ["patients"]},
            "residency": {"key_spaces": {"patients": ["east", "west"]}},
        }

    async def _kill_nodes(self):
        """An orderly end would only take time."""
        processes = [node.process for node in self.nodes if node.is_running]
        for process in processes:
            process.kill()
        await asyncio.gather(*(process.wait() for process in processes))


async def document(node, entity, token=""):
    """Return None if the node has no such entity."""
    try:
        query = f"?token={token}" if token else ""
        return (await node.get(f"/state/{entity.replace('/', '%2F')}{query}"))["document"]
    except NodeError as error:
        if error.status != 404:
            raise
        return None


async def check_replication(federation, mark):
    """Each node writes to both partitions, and all read that. So east's nodes must forward."""
    for writer in federation.nodes:
        entities = [f"vm/{writer.name}-{number}" for number in range(6)]
        changes = [{"entity": entity, "document": {"mark": mark}} for entity in entities]
        token = (await writer.post("/state", {"changes": changes}))["token"]
        for reader in federation.nodes:
            for entity in entities:
                assert await document(reader, entity, token) == {"mark": mark}
    held = [
        (await node.get("/status"))["ownership"]["holds"] for node in federation.regions["east"]
    ]
    assert sorted(held) == [[0], [1]]


async def admit(federation, subject, region):
    change = {"entity": subject, "document": {"name": "SECRET"}}
    token = (await federation.regions[region][0].post("/state", change))["token"]

    async def is_read():
        readers = federation.regions["east"] + federation.regions["west"]
        return all([await document(node, subject, token) == change["document"] for node in readers])

    await until(is_read, WAIT_S, "the subject and its key in east and west")
    assert await document(federation.regions["south"][0], subject, token) is None


async def erase(federation, subject, region):
    url = federation.regions[region][-1].url
    code, output = await dwcp("erase", subject, "--url", url, "--ca", federation.ca, "--json")
    assert code == 0, output
    erased = json.loads(output)
    assert (erased["waiting"], len(erased["regions"])) == ([], len(NODE_COUNTS))
    for node in federation.nodes:
        assert await document(node, subject) is None, node.name


def stored(kafka, names):
    stock = StockKafka(kafka.bootstrap)
    partitions = (records for name in names for records in stock.records(name).values())
    return b"".join((r.key or b"") + (r.value or b"") for records in partitions for r in records)


async def test_regions_comply_through_erasures_and_a_new_ca(tmp_path, monkeypatch):
    monkeypatch.setenv("DWCP_READ_TOKEN", f"{READ}\n")
    monkeypatch.setenv("DWCP_WRITE_TOKEN", f"{WRITE}\n")
    async with Federation(tmp_path) as federation:
        await federation.start()
        await federation.until_healthy()
        await check_replication(federation, "start")
        for subject, region in ((17, "east"), (18, "west"), (19, "east"), (20, "west")):
            await admit(federation, f"patients/{subject}", region)
        await erase(federation, "patients/17", "west")

        for flags in (["--authority"], [], ["--drop-old"]):
            await federation.command("certs", "rotate", *flags, "--dir", tmp_path / "certs")
            await asyncio.gather(*(kafka.take_new_files() for kafka in federation.kafkas.values()))
            for link in federation.links.values():
                link.reset()
            await pause_s(IDLE_S)
            await check_replication(federation, f"rotate {flags}")
            await federation.until_healthy()

        await federation.kafkas["east"].restart_one()
        await federation.until_healthy()
        await check_replication(federation, "new connections to Kafka")

        await erase(federation, "patients/18", "east")
        names = (topics.STATE, topics.REPLICA, topics.SNAPSHOTS, topics.AUDIT, topics.SETTINGS)
        for name, kafka in federation.kafkas.items():
            content = await asyncio.to_thread(stored, kafka, names)
            assert b"new connections to Kafka" in content
            assert b"SECRET" not in content
            assert (b"patients/1" in content) == (name != "south")
        await erase(federation, "patients/19", "south")
        for node in federation.regions["east"] + federation.regions["west"]:
            assert await document(node, "patients/20") == {"name": "SECRET"}
        await federation.until_healthy()
        for nodes in federation.regions.values():
            await federation.command(
                "audit", "verify", "--url", nodes[0].url, "--ca", federation.ca
            )
