"""While there is no link, a peer's Kafka is read directly; each record still arrives once."""

import asyncio

from connectors.log import NewRecord, TopicSpec
from connectors.regions import claim_region
from streams.mirror.mirror import Mirror
from streams.mirror.routes.fallback import copy_from_kafka
from streams.mirror.rules.rule import Rule
from streams.mirror.settings import MirrorSettings
from tests.harness.links import (
    PARTITION_COUNT,
    Region,
    assert_same,
    fallback,
    fallback_refusal,
    has_all,
    shipping,
)
from tests.harness.memberships import membership_of
from tests.harness.memory_region import (
    cancel,
)
from tests.harness.waiting import until

WAIT_S = 20


def mirror_of(target: Region) -> Mirror:
    settings = MirrorSettings(target.name, ("ams",), PARTITION_COUNT)
    return Mirror(settings, target.log, membership_of(target.name), [Rule("ams", "orders")])


async def test_it_takes_over_from_a_link_and_hands_back() -> None:
    ams, iad = Region("ams"), Region("iad")
    await claim_region(ams.log, "ams")
    ams.cluster.create(TopicSpec("orders", 2))
    await ams.log.append("orders", 1, [NewRecord(b"k", b"%d" % n) for n in range(10)])
    await ams.produce(20)
    async with iad.listening():
        one, mirror = fallback(iad, ams), mirror_of(iad)
        tasks = [asyncio.ensure_future(one.run()), asyncio.ensure_future(mirror.run())]
        copying = copy_from_kafka(
            mirror, "ams", ams.log, 1, lambda: not iad.exchange.membership.callers
        )
        tasks.append(asyncio.ensure_future(copying))
        await until(has_all(iad, ams), WAIT_S, "all records without a link")
        await until(lambda: "ams.orders" in iad.cluster.topics(), WAIT_S, "the copied topic")
        await until(lambda: iad.count("ams.orders") == 10, WAIT_S, "its records")
        assert one.status.state == "copying"

        async with shipping(ams, "iad", iad.address) as link:
            await until(lambda: link.status.state == "up", WAIT_S, "the link")
            await until(lambda: one.status.state == "ready", WAIT_S, "the end of the fallback")
            await ams.produce(20)
            await until(has_all(iad, ams), WAIT_S, "all records over the link")
        over_kafka = one.status.records

        await ams.produce(20)
        await until(has_all(iad, ams), WAIT_S, "all records after the link was lost")
        await cancel(*tasks)

    assert_same(iad, ams)
    assert (over_kafka, one.status.records) == (20 * PARTITION_COUNT, 40 * PARTITION_COUNT)


async def test_another_region_s_kafka_is_refused() -> None:
    ams, iad = Region("ams"), Region("iad")
    await claim_region(ams.log, "fra")
    await ams.produce(1)

    assert "belongs to region fra" in await fallback_refusal(iad, ams)
    assert iad.count("dwcp.replica.state") == 0
