"""A node applies changes again, however long Kafka has held up Faust's recovery."""

from tests.harness.simulated.nodes.group import Member
from tests.harness.simulated.nodes.world import LEAN, Timers, World
from tests.harness.waiting import pause_s

OUTAGE_S = 120  # longer than any `broker_request_timeout`


async def test_kafka_is_away_right_after_a_rebalance(monkeypatch):
    seek_to_commits = Member.seek_to_commits

    async def seek_after_outage(member):
        await pause_s(OUTAGE_S)
        return await seek_to_commits(member)

    async with World("a", settings=LEAN, rare=Timers.BESIDE_STATE) as world:
        region = world["a"]
        await world.start()
        monkeypatch.setattr(Member, "seek_to_commits", seek_after_outage)
        region.node.app.consumer._thread.request_rejoin()
        await pause_s(OUTAGE_S + 30)

        status, written = await region.node.post("/state", {"entity": "vm", "document": {"n": 1}})

        assert status == 200, written
        read = await region.node.read(f"/state/vm?token={written['token']}")
        assert read["document"] == {"n": 1}
