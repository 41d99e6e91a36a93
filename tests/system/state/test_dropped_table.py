"""On Kafka, a drop empties a table's outputs, and a later table has only its own input's rows."""

import asyncio
import itertools
import uuid

import pytest

from tests.harness.cli import typed
from tests.harness.polling import eventually
from tests.harness.stock import StockKafka


@pytest.mark.long("test_a_dropped_table_leaves_nothing_to_a_later_one")
async def test_a_table_is_dropped_and_added_again_on_a_refilled_topic(east, west):
    topic = f"dropped-{uuid.uuid4().hex[:8]}"
    source, target = (StockKafka(region.broker.bootstrap) for region in (east, west))

    def rows():
        records = itertools.chain(*target.records(f"dwcp.table.{topic}").values())
        last = {content.key: content.value for content in records}
        return {key: value for key, value in last.items() if value}

    async def run(line, *regions):
        for region in regions:
            done = await typed(f"table {line}", region)
            assert done.exit_code == 0, done.output

    async def share(expected):
        await asyncio.to_thread(source.write, topic, [*expected.items()])
        await run(f"add {topic}", east, west)
        await asyncio.to_thread(eventually, lambda: rows() == expected, "the rows")
        await run(f"remove {topic}", east, west)
        await run(f"drop {topic} --yes", west)
        assert await asyncio.to_thread(rows) == {}

    source.create(topic, 2)
    await share({b"k%d" % n: b'{"n":1}' for n in range(1_000)})
    await asyncio.to_thread(source.trim, topic, 1_000)
    await share({b"k0": b'{"n":2}'})
