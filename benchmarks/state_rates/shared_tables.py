"""What a shared table's row costs beside a native put, and how a large backlog loads.

Each case has new regions and one output: `dwcp.merged` for puts, and the table's for rows. The peer
lacks the input, and only reads.
"""

import asyncio
import contextlib
import io
import itertools
import json
import random
import sys
import time
from collections.abc import AsyncIterator, Callable, Iterable, Iterator, Sequence
from typing import Any, Final

import fastavro
import orjson

from benchmarks.state_rates.fleet import Fleet, Message, Shape
from benchmarks.state_rates.regions import ORIGIN, Regions, two_regions
from benchmarks.state_rates.stock import merged_consumer, produce, until_the_end
from connectors.kafka.log import KafkaLog
from connectors.log import TopicSpec
from dwcp.client.http import get_json, post_json
from dwcp.demo.cluster import DemoRegion
from schemas.errors import NodeError
from schemas.framing import PREFIX_BYTES, IdKind, SchemaName, schema_id_of
from streams.mirror.registry.client import Registry
from streams.topics import TABLES

Row = dict[str, Any]

TOPIC: Final = "vms"
PUT: Final = "put"
JSON_ROW: Final = "JSON row"
AVRO_ROW: Final = "Avro row"
BYTES_ROW: Final = "bytes row"  # the same JSON, which the table is told not to inspect
FLEET_SIZE: Final = 20_000
_BACKLOG_ROW: Final = b'{"customer":%d,"status":"paid","total":%d.%02d,"currency":"EUR"}'
_AVRO_TYPES: Final = {str: "string", int: "long", float: "double", bool: "boolean"}


async def measure_costs(
    change_count: int, partition_count: int, progress: Callable[[str], None]
) -> list[Row]:
    """Return the costs of changing known VMs as puts and as rows."""
    rows = []
    for name in (PUT, JSON_ROW, AVRO_ROW, BYTES_ROW):
        progress(f"{name}: {change_count:,} changes of known VMs, beside the other cases")
        rows.append(await measure_cost(name, change_count, partition_count))
        progress(f"{name}: {rows[-1]}")
    return rows


async def measure_cost(
    name: str, change_count: int, partition_count: int, commit: str | None = None
) -> Row:
    """Return the cost of one case, with the nodes of a commit; None for this source tree."""
    fleet = Fleet(FLEET_SIZE, ORIGIN, partition_count)
    # No VM comes twice in a fetch, where a table would save the first of its changes.
    order = itertools.cycle(random.Random(1).sample(fleet.ids, FLEET_SIZE))
    vms = [*itertools.islice(order, change_count)]
    if name == PUT:
        totals = await _measure_puts(fleet, vms, partition_count, commit)
    else:
        totals = await _measure_rows(name, fleet, vms, partition_count, commit)
    wrong = totals.pop("wrong")
    figures = {key: round(total / change_count, 1) for key, total in totals.items()}
    return {"name": name, "fleet": FLEET_SIZE, **figures, "wrong": wrong}


async def measure_load(row_count: int, partition_count: int) -> Row:
    """Time `dwcp table add` for a backlog of small rows, until the peer has published them."""
    async with _regions(partition_count) as regions:
        await _declare(regions.peer)
        rows = (_BACKLOG_ROW % (n, n % 977, n % 100) for n in range(row_count))
        messages = (Message(b"order-%d" % n, row) for n, row in enumerate(rows))
        await asyncio.to_thread(produce, regions.producer, TOPIC, messages)
        idle_mb, began_s = regions.memory_mb(), time.monotonic()
        command = ("-m", "dwcp", "table", "add", TOPIC, "--url", regions.origin.url)
        adding = await asyncio.create_subprocess_exec(sys.executable, *command, stdout=sys.stderr)
        if await adding.wait():
            raise NodeError("`dwcp table add` has failed")
        await regions.settle(row_count)
        seconds = time.monotonic() - began_s
        grown_mb = max(mb - idle_mb[name] for name, mb in regions.memory_mb().items())
        published = await asyncio.to_thread(_published, regions.peer, partition_count)
    missing = row_count - len(published)
    return {
        "name": "load",
        "fleet": row_count,
        "seconds": round(seconds, 1),
        "row_us": round(1e6 * seconds / row_count, 1),
        "row_memory_bytes": round(1e6 * grown_mb / row_count),
        "wrong": {TABLES + TOPIC: missing} if missing else {},
    }


async def _measure_puts(
    fleet: Fleet, vms: Sequence[str], partition_count: int, commit: str | None
) -> Row:
    async with two_regions(1, partition_count, commit) as regions:
        messages = await asyncio.to_thread(fleet.messages, Shape.PUT, fleet.ids)
        await regions.write(messages, fleet.change_count)
        messages = await asyncio.to_thread(fleet.messages, Shape.PUT, vms)
        before = _counters(regions)
        await regions.write(messages, fleet.change_count)
        totals = _since(before, regions)
        return totals | {"wrong": await asyncio.to_thread(regions.wrong_counts, fleet)}


async def _measure_rows(
    name: str, fleet: Fleet, vms: Sequence[str], partition_count: int, commit: str | None
) -> Row:
    is_avro = name == AVRO_ROW
    options = {"value_format": "bytes"} if name == BYTES_ROW else {}
    async with _regions(partition_count, commit, has_registries=is_avro) as regions:
        encode = await _avro_writer(regions.origin, fleet) if is_avro else str.encode

        def changes_of(changed: Sequence[str]) -> list[Message]:
            """Call it in a thread, because the link's proxy runs in this event loop."""
            return [Message(vm.encode(), encode(fleet.move(vm))) for vm in changed]

        async def write(messages: Sequence[Message], change_count: int) -> None:
            await asyncio.to_thread(produce, regions.producer, TOPIC, messages)
            await regions.settle(change_count)

        for region in (regions.origin, regions.peer):
            await _declare(region, **options)
        await write(await asyncio.to_thread(changes_of, fleet.ids), FLEET_SIZE)
        messages = await asyncio.to_thread(changes_of, vms)
        # Besides its rows, a table has entities of its own, such as its schemas.
        known_count = (await get_json(regions.origin.url, "/status"))["changes_folded"][ORIGIN]
        before = _counters(regions)
        await write(messages, known_count + len(vms))
        totals, wrong = _since(before, regions), {}
        for region in (regions.origin, regions.peer):
            values = await asyncio.to_thread(_published, region, partition_count)
            rows = await _decoded(region, values, is_avro=is_avro)
            if count := await asyncio.to_thread(fleet.wrong_count, rows):
                wrong[f"{region.name} {TABLES}{TOPIC}"] = count
        return totals | {"wrong": wrong}


@contextlib.asynccontextmanager
async def _regions(
    partition_count: int, commit: str | None = None, *, has_registries: bool = False
) -> AsyncIterator[Regions]:
    async with two_regions(
        1, partition_count, commit, is_merged=False, has_registries=has_registries
    ) as regions:
        async with KafkaLog({"bootstrap_servers": regions.origin.broker.bootstrap}) as log:
            await log.create_topics([TopicSpec(TOPIC, partition_count)])
        yield regions


async def _declare(region: DemoRegion, **options: str) -> None:
    await post_json(region.url, "/tables", {"topic": TOPIC, **options})


def _counters(regions: Regions) -> Row:
    origin_s, peer_s = regions.cpu_s().values()
    wire_bytes = regions.wire_bytes()
    return {"origin_cpu_us": 1e6 * origin_s, "peer_cpu_us": 1e6 * peer_s, "wire_bytes": wire_bytes}


def _since(before: Row, regions: Regions) -> Row:
    return {figure: value - before[figure] for figure, value in _counters(regions).items()}


async def _avro_writer(region: DemoRegion, fleet: Fleet) -> Callable[[str], bytes]:
    """Register the VMs' schema, and return a function that writes a document with it."""
    schema = _avro_type("vm", json.loads(fleet.move(fleet.ids[0])))
    schema_id = await _registry(region).publish(f"{TOPIC}-value", json.dumps(schema))
    assert schema_id is not None, "the embedded registry denies nothing"
    parsed = fastavro.parse_schema(schema)

    def encode(document: str) -> bytes:
        data = io.BytesIO()
        fastavro.schemaless_writer(data, parsed, orjson.loads(document))
        return b"\0" + schema_id.to_bytes(4) + data.getvalue()

    return encode


def _registry(region: DemoRegion) -> Registry:
    return Registry(region.registry_url or "")


def _avro_type(name: str, value: Any) -> Any:
    if isinstance(value, list):
        return {"type": "array", "items": _avro_type(name, value[0])}
    if isinstance(value, dict):
        fields = [{"name": key, "type": _avro_type(key, member)} for key, member in value.items()]
        return {"type": "record", "name": name, "fields": fields}
    return _AVRO_TYPES[type(value)]


def _published(region: DemoRegion, partition_count: int) -> dict[bytes, bytes]:
    bootstrap = region.broker.bootstrap
    reader = merged_consumer(bootstrap, partition_count, from_start=True, topic=TABLES + TOPIC)
    with contextlib.closing(reader):
        return {record.key(): record.value() for record in until_the_end(reader, partition_count)}


async def _decoded(
    region: DemoRegion, values: dict[bytes, bytes], *, is_avro: bool
) -> Iterable[tuple[str, Any]]:
    if not is_avro:
        return ((key.decode(), orjson.loads(value)) for key, value in values.items())
    registry, schemas = _registry(region), {}
    for schema_id in {*map(schema_id_of, values.values())}:
        writer = await registry.schema(SchemaName(IdKind.ID, str(schema_id)))
        assert writer is not None, "the output names a schema that its registry lacks"
        schemas[schema_id] = fastavro.parse_schema(json.loads(writer.text))

    def rows() -> Iterator[tuple[str, Any]]:
        for key, value in values.items():
            data = io.BytesIO(value[PREFIX_BYTES:])
            yield key.decode(), fastavro.schemaless_reader(data, schemas[schema_id_of(value)])

    return rows()
