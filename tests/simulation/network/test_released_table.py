"""Today's nodes continue a table from a recording. Until a release has one, today's code records.

`east` wrote the row `old` 30 days ago, and `deleted` an hour ago. `west` has deleted that one, and
written `recent` in its partition 1. Values are Avro, and keys are text.
"""

import json

from streams.topics import STATE
from tests.harness.simulated.tables import DAY_MS, HOUR_MS, sites
from tests.harness.upgrade.record import TABLE_SCHEMA, record_table
from tests.harness.upgrade.recorded import load_cluster


async def test_its_offsets_stamps_and_output_are_taken_over(tmp_path):
    await record_table(tmp_path)
    async with sites("east", "west") as (east, west):
        for site in (east, west):
            name = f"table-{site.region.name}"
            await load_cluster(site.cluster, tmp_path, name)
            stored = json.loads((tmp_path / f"{name}-registry.json").read_text())
            site.registry.schemas = stored["schemas"]
            site.registry.subjects |= stored["subjects"]
        published_count = len(west.records())
        await east.region.world.start()

        west.produce("old", {"n": 4}, age_ms=60 * DAY_MS, schema=TABLE_SCHEMA)
        east.produce("deleted", {"n": 5}, age_ms=HOUR_MS, schema=TABLE_SCHEMA)
        west.produce("recent", {"n": 6}, age_ms=DAY_MS, partition=1, schema=TABLE_SCHEMA)
        for site in (east, west):
            await site.shows({"old": {"n": 1}, "recent": {"n": 6}})
        assert len(west.records()) == published_count + 1
        assert sum((one.value or b"").count(b"orders/old") for one in east.records(STATE)) == 1
