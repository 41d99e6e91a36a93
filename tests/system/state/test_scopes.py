"""While regions are cut off from each other, each key-space keeps the promise of its scope."""

from dwcp_client import KeyValue

from connectors.kafka.log import KafkaLog
from dwcp.client.http import post_json
from dwcp.demo.cluster import DemoCluster
from schemas.errors import LogUnavailableError
from streams.consensus.io.topic import replay_all
from streams.topics import LOG, LOG_SNAPSHOTS
from tests.harness.asking import eventually
from tests.harness.client_keys import client_keys


async def test_regional_keys_go_on_and_global_ones_converge_after_a_cut(
    cluster: DemoCluster,
) -> None:
    cluster.cut("east")
    try:
        async with (
            client_keys(cluster.urls["east"]) as east,
            client_keys(cluster.urls["west"]) as west,
        ):
            for keys in (east, west):
                assert (await keys.add("jobs/count", 1)).value == 1  # each region has its own
                async with keys.lock("scheduler") as lock:
                    assert lock.fence
            await east.put("shared/a", "east")
            await west.put("shared/b", "west")
            await west.put("shared/c", 1)
            await east.put("shared/c", 2)
            cluster.heal("east")

            async def is_equal() -> bool:
                found = [[await keys.get(f"shared/{k}") for k in "abc"] for keys in (east, west)]
                return found == [[KeyValue("east", 0), KeyValue("west", 0), KeyValue(2, 0)]] * 2

            await eventually(is_equal, "both regions to know all", refusals=())
    finally:
        cluster.heal("east")
    await keys_of_the_other_region_are_read_from_the_copy_of_its_log(cluster)


async def keys_of_the_other_region_are_read_from_the_copy_of_its_log(cluster: DemoCluster) -> None:
    for topic in (LOG, LOG_SNAPSHOTS):
        await post_json(cluster.urls["west"], "/mirror", {"from": "east", "topic": topic})
    log = KafkaLog({"bootstrap_servers": cluster.bootstraps["west"]})

    async def is_there() -> bool:
        try:
            (group,) = await replay_all(log, "east")
        except LogUnavailableError:  # the copy has not been made yet
            return False
        return group.term > 0 and group.machine.get("jobs/count").value == "1"

    try:
        await eventually(is_there, "the copy of the other region's log", refusals=())
    finally:
        await log.close()
