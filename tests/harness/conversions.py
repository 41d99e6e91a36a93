"""Records that their origin converts, and a region of one partition to fold them."""

import json

from fastavro.schema import parse_schema

from connectors.log import NewRecord
from schemas.errors import SchemaRegistryError
from schemas.framing import frame
from schemas.registry import FOLDER, MAGIC, encode_bare, fingerprint_of
from schemas.writer_schemas import WriterSchema
from streams import topics
from streams.settings_topic import SettingsView
from streams.state.records.schema_ids import SchemaIds
from tests.harness.events import APPENDED_MS, patch
from tests.harness.memory_region import (
    MemoryRegion,
    new_cluster,
)

MERGED_ID, CHANGE_ID, FOREIGN_ID = 1, 7, 8
ID_HEADER = ("__value_schema_id", b"\0\0\0\0\7")
EXACT_TEXT = (FOLDER / "exact" / "StateChange.avsc").read_text()


def exact(*deltas, entity="e"):
    header = MAGIC + fingerprint_of(parse_schema(json.loads(EXACT_TEXT)))
    return header + encode_bare("StateChange", patch(entity, *deltas))


def framed(*deltas, schema_id=CHANGE_ID):
    return frame(exact(*deltas), schema_id)


def with_id_in_header(*deltas):
    return NewRecord(b"e", encode_bare("StateChange", patch("e", *deltas)), (ID_HEADER,))


def faust_json(**fields):
    return json.dumps({"entity": "e", **fields, "__faust": {"ns": "app.Change"}}).encode()


class FakeRegistry:
    def __init__(self):
        self.texts = {CHANGE_ID: EXACT_TEXT, FOREIGN_ID: '"string"'}
        self.texts[MERGED_ID] = (FOLDER / "dwcp.MergedEntity.avsc").read_text()
        self.is_down = False
        self.lookups = 0

    async def schema(self, name):
        number = int(name.identifier)
        self.lookups += number != MERGED_ID
        if self.is_down:
            raise SchemaRegistryError("connection refused")
        return WriterSchema.of(self.texts[number]) if number in self.texts else None

    async def schemas_under(self, _subject):
        return {}

    async def publish(self, _subject, text):
        number = next(
            (n for n, known in self.texts.items() if known == text), len(self.texts) + 100
        )
        self.texts[number] = text
        return number


class Origin(MemoryRegion):
    """The region `ams`. Its clock stands still until a test moves it."""

    def __init__(self, *, is_switched=True):
        self.now_ms = APPENDED_MS
        super().__init__("ams", new_cluster(1, clock=lambda: self.now_ms, is_switched=is_switched))
        self.registry = FakeRegistry()
        self.lost = []
        self._delivered = 0

    async def start(self):
        """Start a node. The previous one is neither stopped nor asked for a snapshot."""
        self.replace_node(
            schema_ids=self.registry and SchemaIds(self.registry, SettingsView(self.log))
        )
        self.manager.loss_listeners.append(lambda _partition, error: self.lost.append(error))
        await self.manager.recover_all()
        await self.fold()

    def append(self, *values, step_ms=1):
        for value in values:
            self.now_ms += step_ms
            record = value if isinstance(value, NewRecord) else NewRecord(b"e", value)
            offset = self.cluster.append(topics.STATE, 0, record)
        return offset

    def records(self, topic=topics.STATE):
        return self.stored(topic)

    async def fold(self):
        """Deliver each record once, as the consumer group does."""
        while records := [r for r in self.records() if r.offset >= self._delivered]:
            self._delivered = records[-1].offset + 1
            self.now_ms += 1
            await self.manager.apply(topics.STATE, 0, records)

    @property
    def document(self):
        return self.shown("e")
