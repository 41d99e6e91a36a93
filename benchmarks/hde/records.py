"""Benchmark input from an Avro container file or a Kafka topic.

DWCP's own events are read as state changes; any other record is measured as it is.
"""

import contextlib
import io
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import fastavro

from benchmarks.hde.bench import Event
from connectors.kafka.log import KafkaLog
from connectors.log import LogRecord
from connectors.records import records_until
from schemas.errors import ConfigError, EventError
from schemas.registry import MAGIC, decode_event, fingerprint_of


def is_container(path: str | None) -> bool:
    """Tell whether a path is an Avro container file; pipes are left unread."""
    return path is not None and Path(path).is_file() and bool(fastavro.is_avro(path))


def container_events(path: str, key_field: str | None) -> Iterator[Event]:
    """Yield a container's records, keyed by a field such as `customer.id`.

    Raises:
        ConfigError: The file is damaged, or a record lacks the field.
    """
    for content, value in _read_container(path):
        key = None if key_field is None else _key_of(content, key_field)
        yield from events_of(LogRecord(0, 0, key, value, ()))


async def topic_events(bootstrap: str, topic: str, count_max: int) -> list[Event]:
    """Return the first events that a topic holds now."""
    events: list[Event] = []
    async with KafkaLog({"bootstrap_servers": bootstrap}) as log:
        starts, ends = await log.start_offsets(topic), await log.end_offsets(topic)
        records: Any = records_until(log, topic, starts, ends)
        async with contextlib.aclosing(records):
            async for _, record in records:
                events += events_of(record)
                if len(events) >= count_max:
                    break
    return events[:count_max]


def _read_container(path: str) -> Iterator[tuple[Any, bytes]]:
    try:
        with Path(path).open("rb") as file:
            reader = fastavro.reader(file)
            schema = fastavro.parse_schema(reader.writer_schema)
            header = MAGIC + fingerprint_of(schema)
            for content in reader:
                body = io.BytesIO()
                fastavro.schemaless_writer(body, schema, content)
                yield content, header + body.getvalue()
    except Exception as error:  # fastavro has no common base class for damaged input
        raise ConfigError("--input", path, f"give an intact Avro container ({error!r})") from error


def _key_of(content: Any, field: str) -> bytes | None:
    for name in field.split("."):
        if not isinstance(content, dict) or name not in content:
            raise ConfigError("--key", field, f"name a field that every record has: no {name!r}")
        content = content[name]
    return content if content is None or isinstance(content, bytes) else str(content).encode()


def events_of(record: LogRecord) -> list[Any]:
    """Return the changes in a record of ours; any other record as it is."""
    try:
        name, content = decode_event(record.value or b"")
    except EventError:
        return [record]
    if name == "RulesSwitch":
        return []
    if name == "StateBatch":
        return list(content["changes"])
    return [content if name == "StateChange" else record]
