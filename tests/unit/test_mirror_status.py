"""What a node says of copies whose partitions have moved to another node."""

from connectors.memory import MemoryCluster, MemoryLog
from streams.mirror.io.mirror import Mirror, MirrorSettings
from streams.mirror.status import CopyStatus


async def test_a_node_reports_only_copies_of_partitions_that_it_holds() -> None:
    mirror = Mirror(MirrorSettings("west", ("east",), 4), MemoryLog(MemoryCluster(lambda: 0)))
    for partition in range(6):
        status = CopyStatus("east.orders", lag_records=partition)
        mirror._incoming.copies["east", ("orders", partition)] = status

    mirror.hold(frozenset({0, 1}))

    (row,) = mirror.to_json()
    assert [*row["partitions"]] == ["0", "1", "4", "5"]
    assert row["lag_records"] == 0 + 1 + 4 + 5
