"""`dwcp.merged` on a broker that loses a commit marker, as it can even in an orderly restart."""

import pytest

from tests.harness.faults.broker import DamagedKafka
from tests.harness.faust_workers import http
from tests.harness.oracles.merged_table import TOPIC, MergedTable
from tests.harness.polling import eventually
from tests.harness.regions import running_regions
from tests.harness.servers import call


def until_committed(region, documents):
    table = MergedTable(region.broker.direct_bootstrap, "read_committed")
    table.start()
    try:
        eventually(lambda: table.documents == documents, f"{documents} in {TOPIC}")
    finally:
        table.stop()


@pytest.mark.parametrize("has_takeover", [False, True])
def test_the_last_record_becomes_readable_without_another_write(tmp_path, has_takeover):
    options = {"partition_count": 1, "make_broker": DamagedKafka}
    with running_regions(tmp_path, ("east",), **options) as regions:
        region = regions.regions["east"]
        http(f"{region.url}/state", {"entity": "a", "add": {"/n": 1}})
        until_committed(region, {"a": {"n": 1}})
        if has_takeover:
            call(region.stop_node())

        call(region.broker.stop())
        region.broker.lose_last_batch(TOPIC)
        call(region.broker.start())
        if has_takeover:
            call(region.start_nodes())

        until_committed(region, {"a": {"n": 1}})
