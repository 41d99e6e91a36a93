"""A stock consumer's table of `dwcp.merged`; it shares no code with the product."""

import io
import json
import threading
from collections import Counter
from collections.abc import Callable
from typing import Any

import fastavro
from confluent_kafka import OFFSET_BEGINNING, TopicPartition

from tests.harness.repository import ROOT
from tests.harness.stock import StockKafka

SCHEMA = fastavro.schema.load_schema(ROOT / "schemas" / "avro" / "dwcp.MergedEntity.avsc")
HEADER_BYTES = 10
TOPIC = "dwcp.merged"
COUNTED = "counted-"


def document_of(value: bytes | None) -> Any:
    """Return the document of a record's value; None for a tombstone."""
    return None if value is None else json.loads(_decoded(value)["document"])


def _decoded(value: bytes) -> Any:
    return fastavro.schemaless_reader(io.BytesIO(value[HEADER_BYTES:]), SCHEMA)


class MergedTable(threading.Thread):
    """Follows the topic from its beginning.

    Attributes:
        documents: By entity.
        wrong: How often a version did not rise, or the counter `n` of a `COUNTED` entity fell.
        on_document: Told each record's entity and document, on this thread.
    """

    def __init__(self, bootstrap: str, isolation: str) -> None:
        super().__init__(daemon=True)
        self.documents: dict[str, Any] = {}
        self.wrong: Counter[str] = Counter()
        self.record_count = 0
        self.on_document: Callable[[str, Any], object] = lambda _entity, _document: None
        self._versions: dict[str, int] = {}
        self._stopping = threading.Event()
        self._kafka = StockKafka(bootstrap)
        self._config = {"isolation.level": isolation, "fetch.wait.max.ms": 500}

    def run(self) -> None:
        partitions = range(self._kafka.partition_count(TOPIC))
        with self._kafka.consumer("table", self._config) as consumer:
            consumer.assign([TopicPartition(TOPIC, p, OFFSET_BEGINNING) for p in partitions])
            while not self._stopping.is_set():
                message = consumer.poll(0.1)
                if message is not None and not message.error():
                    self._take(message)

    def stop(self) -> None:
        self._stopping.set()
        self.join()

    def _take(self, message: Any) -> None:
        entity, version = message.key().decode(), int(dict(message.headers())["dwcp.version"])
        self.record_count += 1
        version_before = self._versions.get(entity, 0)
        self.wrong["version fell"] += version < version_before
        self.wrong["version given twice"] += version == version_before
        self._versions[entity] = version
        self.on_document(entity, document_of(message.value()))
        if message.value() is None:
            self.documents.pop(entity, None)
            return
        merged = _decoded(message.value())
        document, before = json.loads(merged["document"]), self.documents.get(entity, {})
        self.wrong["version differs"] += merged["version"] != version
        if entity.startswith(COUNTED):
            self.wrong["counter fell"] += document.get("n", 0) < before.get("n", 0)
        self.documents[entity] = document
