"""State goes in and comes out in Confluent's wire format, with a real Schema Registry."""

import io
import itertools
import json

import fastavro

from dwcp.client.http import get_json
from schemas.field_writes import add_to_field
from schemas.framing import schema_id_of
from schemas.partitioning import partition_of
from streams import topics
from tests.harness.asking import eventually
from tests.harness.conversions import framed
from tests.harness.regions import running_regions
from tests.harness.schema_registry import schema_registry, unpack_registry
from tests.harness.stock import StockKafka


async def merged_documents(kafka, registry):
    """Read as a consumer that knows only the registry."""
    documents = []
    for record in itertools.chain(*kafka.records(topics.MERGED).values()):
        assert record.value[0] == 0
        schema = (await registry.ask(f"/schemas/ids/{schema_id_of(record.value)}"))["schema"]
        merged = fastavro.schemaless_reader(io.BytesIO(record.value[5:]), json.loads(schema))
        documents.append(merged["document"])
    return documents


async def test_framed_changes_come_out_as_framed_entities(tmp_path):
    async with schema_registry(unpack_registry(tmp_path / "registry")) as registry:
        state = {"schema_registry": {"url": registry.url}, "merged_framing": "confluent"}
        node_config = {"state": state | {"merged_topic": True}}

        async def is_registered():
            subjects = await registry.ask("/subjects")
            path = "/subjects/dwcp.state-value/versions"
            return "dwcp.state-value" in subjects and len(await registry.ask(path)) == 4

        with running_regions(tmp_path, ("ams",), node_config=node_config) as cluster:
            await eventually(is_registered, "our schemas")
            latest = await registry.ask("/subjects/dwcp.state-value/versions/latest")
            add = add_to_field("/n", 2)
            ids = [latest["id"], 999_999, (1 << 32) - 1, latest["id"]]
            kafka = StockKafka(cluster.bootstraps["ams"])
            records = [(b"e", framed(add, schema_id=number)) for number in ids]
            kafka.write(topics.STATE, records, partition_of("e", 4))

            async def is_merged():
                return (await merged_documents(kafka, registry))[-1:] == ['{"n":4}']

            await eventually(is_merged, "the merged entity")
            status = await get_json(cluster.urls["ams"], "/status")

        assert status["deadletters"] == {"UnknownSchema": 2}
        assert sorted(await registry.ask("/subjects")) == ["dwcp.merged-value", "dwcp.state-value"]
