"""State goes in and comes out in Confluent's wire format, with a real Schema Registry."""

import io
import json

import fastavro
import pytest

from connectors.kafka.log import KafkaLog
from connectors.log import NewRecord
from connectors.records import records_until
from dwcp.client.http import get_json
from dwcp.demo.cluster import ClusterSettings, DemoCluster
from schemas.field_writes import add_to_field
from schemas.framing import schema_id_of
from schemas.partitioning import partition_of
from streams import topics
from tests.harness.conversions import framed
from tests.harness.schema_registry import schema_registry, unpack_registry
from tests.harness.waiting import until

pytestmark = pytest.mark.timeout(300)


async def merged_documents(log, registry):
    """Read as a consumer that knows only the registry."""
    bounds = await log.start_offsets(topics.MERGED), await log.end_offsets(topics.MERGED)
    documents = []
    async for _, record in records_until(log, topics.MERGED, *bounds):
        assert record.value[0] == 0
        schema = (await registry.ask(f"/schemas/ids/{schema_id_of(record.value)}"))["schema"]
        merged = fastavro.schemaless_reader(io.BytesIO(record.value[5:]), json.loads(schema))
        documents.append(merged["document"])
    return documents


async def test_framed_changes_come_out_as_framed_entities(tmp_path):
    async with schema_registry(unpack_registry(tmp_path / "registry")) as registry:
        state = {"schema_registry": {"url": registry.url}, "merged_framing": "confluent"}
        node_config = {"state": state | {"merged_topic": True}}
        cluster = DemoCluster(ClusterSettings(("ams",), tmp_path, node_config=node_config))

        async def is_registered():
            subjects = await registry.ask("/subjects")
            path = "/subjects/dwcp.state-value/versions"
            return "dwcp.state-value" in subjects and len(await registry.ask(path)) == 4

        try:
            await cluster.start()
            await until(is_registered, 60, "our schemas")
            latest = await registry.ask("/subjects/dwcp.state-value/versions/latest")
            add = add_to_field("/n", 2)
            ids = [latest["id"], 999_999, (1 << 32) - 1, latest["id"]]
            async with KafkaLog({"bootstrap_servers": cluster.bootstraps["ams"]}) as log:
                records = [NewRecord(b"e", framed(add, schema_id=number)) for number in ids]
                await log.append(topics.STATE, partition_of("e", 4), records)

                async def is_merged():
                    return (await merged_documents(log, registry))[-1:] == ['{"n":4}']

                await until(is_merged, 60, "the merged entity")
            status = await get_json(cluster.urls["ams"], "/status")
        finally:
            await cluster.stop()

        assert status["deadletters"] == {"UnknownSchema": 2}
        assert sorted(await registry.ask("/subjects")) == ["dwcp.merged-value", "dwcp.state-value"]
