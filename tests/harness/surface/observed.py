"""The part of the public surface that only running nodes show: JSON keys and metrics."""

import asyncio
import contextlib
import json
import re
import subprocess

from prometheus_client.parser import text_string_to_metric_families

from tests.harness.asking import shown
from tests.harness.stock import StockKafka
from tests.harness.upgrade.released_node import request, until_shown

GETS = (
    *("/", "/status", "/ready", "/links", "/links/shape", "/baselines", "/config", "/stats"),
    *("/state", "/state/vm-east", "/entities", "/answers/state/vm-east", "/overview"),
    *("/events", "/deadletters", "/deadletters/0", "/audit", "/moves", "/placements"),
    *("/mirror", "/mirror/groups", "/mirror/moves", "/mirror/ranges?from=east&topic=orders"),
    "/mirror/checksum?topic=east.orders&partition=0&from_offset=0&to_offset=1",
    *("/federation", "/federation/metrics", "/federation/sync/vm-east", "/forecasts"),
    *("/kv/jobs/next", "/consensus"),
    *("/mirror/rules", "/mirror/readiness"),
    *("/logs", "/logs/raft", "/logs/raft/regions"),
    *("/ready?sources=true", "/state?deleted=true", "/state?type=vm&limit=1"),
    "/state/vm-east?versions=1",
    *("/kv?prefix=jobs/", "/logs/failover", "/logs/failover/regions"),
    "/kv?prefix=locks/",
    *("/tables", "/tables/left-out?topic=stock", "/failovers"),
    *("/mirror/local?from=east", "/mirror/uncopied?from=east&topic=payments"),
)
POSTS = {
    "/state": {"entity": "vm-posted", "type": "vm", "document": {"power": "on"}},
    "/baselines": {},
    "/state/verify": {},
    "/links/shape": {"pacing_mbit_s": 0},
    "/mirror": {"from": "east", "topic": "orders"},
    "/mirror/forget-acls": {},
    "/kv/jobs/next": {"value": "a"},
    "/kv/locks/held": {"value": "holder", "ttl_ms": 900_000},
    "/sessions/jobs": {},
    "/logs/raft": {"entries": [{"term": 1, "index": 1, "data": "YQ=="}], "regions": []},
    "/logs/failover": {"entries": [{"term": 1, "index": 1}], "regions": [], "failover": True},
    "/logs/failover/promote?dry_run=true": {},
    "/tables": {"topic": "stock"},
}
COMMANDS = (
    *("status --url URL", "link status --url URL", "hde baseline --url URL"),
    *("state get vm-east --url URL", "state verify --url URL", "kv get jobs/next --url URL"),
    *("mirror status --url URL", "mirror list --url URL", "mirror groups --url URL"),
    "mirror add orders --from east --to west --url URL",
    "mirror verify orders --from east --to west --url URL --source-url SOURCE",
    "mirror translate orders 0:1 --from east --to west --url URL",
    *("mirror readiness --url URL", "mirror failover billing --to west --dry-run --url URL"),
    *("federation list --url URL", "deadletter list --config CONFIG"),
    *("config check CONFIG", "certs show", "kafka acls --user dwcp --region west"),
    "mirror drill --from east --to west --url URL",
    "mirror cutover payments --from east --to west --dry-run --url URL --source-url SOURCE",
    "mirror doctor PROPERTIES",
    *(
        "state add vm-posted /n=1 --idempotency-key once --url URL",
        "state dump --complete --url URL",
    ),
    *("log list --url URL", "log read raft --url URL", "moves list --url URL"),
    "log promote failover --to west --dry-run --url URL",
    *("kv locks --url URL", "kv dump --config CONFIG", "kv load KEYS --dry-run --url URL"),
    *("table add stock --url URL", "table list --url URL"),
    "table remove stock --dry-run --url URL",
    "failover --from east --to west --dry-run --url URL",
    *("erase people/ann --dry-run --url URL", "erase people/ann --url URL"),
)
# Their keys are data, or depend on what happened to occur.
_OPAQUE = ("document", "decisions", "choices", "zstd_levels", "refused_connections")
_MAPS = ("encodings", "levels")


async def write_state(east, west):
    """Give both regions an entity of the other, and west a dead letter."""
    for region, peer in ((east, west), (west, east)):
        entity = f"vm-{region.name}"
        await request(region, "/state", POSTS["/state"] | {"entity": entity})
        await until_shown(peer, f"/state/{entity}", "power")
    StockKafka(west.broker.bootstrap).write("dwcp.state", [b"not Avro"])


async def prepare_table_and_erasure(west):
    """Give west a table's input, and an entity to erase."""
    await request(west, "/state", POSTS["/state"] | {"entity": "people/ann"})
    kafka = StockKafka(west.broker.bootstrap)
    kafka.create("stock")
    kafka.write("stock", [(b"bolts", b'{"count": 1}')])


async def mirror_orders(east, west):
    """Mirror two topics and sync a consumer group from east to west."""
    kafka = StockKafka(east.broker.bootstrap)
    kafka.create("orders")
    kafka.create("payments")
    kafka.write("orders", [b"order"])
    kafka.commit("billing", "orders", 1)
    await request(west, "/mirror", POSTS["/mirror"])
    await request(west, "/mirror", {"from": "east", "topic": "payments", "same_name": True})
    for region in (east, west):
        await request(region, "/mirror/groups", {"group": "billing", "home": "east"})
    await shown(west.url, "/mirror", lambda mirror: any(row["records"] for row in mirror["topics"]))


def key_paths(value, path=""):
    if path.endswith(_OPAQUE):
        return
    if isinstance(value, list):
        for item in value:
            yield from key_paths(item, f"{path}[]")
    elif isinstance(value, dict):
        for key, item in value.items():
            is_data = path.endswith(_MAPS) or re.fullmatch(r"\d+|.*127\.0\.0\.1.*", key)
            child = f"{path}.{'*' if is_data else key.replace(' ', '_')}"
            yield child
            yield from key_paths(item, child)


def _json_entries(source, text):
    for line in text.splitlines():
        with contextlib.suppress(ValueError):  # the release does not have this route or command
            answer = json.loads(line)
            if isinstance(answer, dict) and not answer.get("error"):
                yield from (f"json {source}: {path}" for path in key_paths(answer))


async def http_surface(region):
    entries = set()
    for path, body in POSTS.items():
        entries.update(_json_entries(f"POST {path}", await request(region, path, body)))
    for path in GETS:
        entries.update(_json_entries(f"GET {path}", await request(region, path)))
    for family in text_string_to_metric_families(await request(region, "/metrics")):
        entries.add(f"metric {family.name} ({family.type})")
        labels = {label for sample in family.samples for label in sample.labels}
        entries.update(f"metric {family.name}: {label}" for label in labels)
    return entries


async def command_surface(release, east, west, commands=COMMANDS):
    values = {"URL": west.url, "SOURCE": east.url, "CONFIG": west.nodes[0].config_path}
    values["PROPERTIES"] = west.folder / "mm2.properties"
    values["PROPERTIES"].write_text(
        "clusters = east, west\neast->west.enabled = true\n"
        "topics = orders\nreplication.factor = 1\n"
        + "".join(f"{r.name}.bootstrap.servers = {r.broker.bootstrap}\n" for r in (east, west))
    )
    values["KEYS"] = west.folder / "keys.jsonl"
    values["KEYS"].write_text('{"key": "jobs/loaded", "value": 1, "version": 1}\n')
    entries = set()
    for command in commands:
        result = await asyncio.to_thread(
            subprocess.run,
            release.command(*(values.get(word, word) for word in command.split()), "--json"),
            env=release.env | dict.fromkeys(("XDG_DATA_HOME", "XDG_CONFIG_HOME"), str(west.folder)),
            cwd=west.folder.parent,  # where the certificates are
            capture_output=True,
            text=True,
        )
        entries.update(_json_entries(f"dwcp {command}", result.stdout))
    return entries
