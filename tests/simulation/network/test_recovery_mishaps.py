"""What happens between a failover and its failback must cost no key, topic or log."""

import pytest

from connectors.log import TopicSpec
from dwcp.client.http import NodeAccess
from dwcp.client.recovery.failover import plan_failover
from dwcp.client.recovery.record import RegionNode
from streams.topics import LOG, LOG_SNAPSHOTS
from tests.harness.simulated.region_loss import FAILBACK, FAILOVER, killed_after, protected_regions
from tests.harness.waiting import pause_s

pytestmark = pytest.mark.long("test_region_loss.py, and tests/unit/test_key_merge.py")


@pytest.fixture(autouse=True)
def _own_folder(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("XDG_DATA_HOME", str(tmp_path))


async def fail_over(loss):
    await loss.lose()
    await loss.kill()
    return await loss.run(FAILOVER)


async def jobs(loss, region):
    held = await loss.held_keys(region)
    return {key: value for key, value in held.items() if key.startswith("jobs/")}


async def test_a_survivor_that_has_lost_its_log_deletes_no_key_at_home():
    async with protected_regions(has_topics=False) as loss:
        await fail_over(loss)
        await loss.b.stop()
        for topic in (LOG, LOG_SNAPSHOTS):
            loss.b.cluster.recreate(topic)
        await loss.b.start()
        await loss.revive()
        output = await loss.run(FAILBACK)
        assert await jobs(loss, loss.a) == loss.keys
        assert "b has lost or recreated dwcp.log" in output


async def test_a_recreated_log_is_copied_anew_and_never_appended_to_the_former():
    async with protected_regions() as loss:
        await loss.a.stop()
        for topic in (LOG, LOG_SNAPSHOTS):
            loss.a.cluster.recreate(topic)
        await loss.a.start()
        await loss.write_keys(loss.a, {"jobs/new": 1})
        await pause_s(10)
        refusal = await loss.run(f"mirror resume {LOG} --from a --to b --at earliest", 3)
        assert f"delete a.{LOG} and a.{LOG_SNAPSHOTS} in b" in refusal
        for topic in (LOG, LOG_SNAPSHOTS):
            loss.b.cluster.delete(f"a.{topic}")
        await pause_s(20)
        await fail_over(loss)
        assert await jobs(loss, loss.b) == {"jobs/new": 1}


async def test_a_key_space_with_another_scope_in_the_survivor_is_not_deleted_at_home():
    async with protected_regions(has_topics=False) as loss:
        await fail_over(loss)
        await loss.b.stop()
        loss.b.configure(consensus={"scopes": {"jobs": "global"}})
        await loss.b.start()
        await loss.revive()
        output = await loss.run(FAILBACK)
        assert await jobs(loss, loss.a) == loss.keys
        assert "jobs/ is not regional in b" in output


async def test_a_second_loss_without_a_failback_loads_the_later_keys():
    async with protected_regions(has_topics=False) as loss:
        await fail_over(loss)
        await loss.put(loss.b, gone=None, kept=2)
        await loss.revive()
        await loss.put(loss.a, next=100, done=None, new=1)
        await pause_s(5)
        await fail_over(loss)
        assert await jobs(loss, loss.b) == loss.keys
        assert "keys finished earlier" in await loss.run(FAILOVER)
        await loss.revive()
        await loss.run(FAILBACK)
        assert await jobs(loss, loss.a) == loss.keys


async def test_a_plan_that_another_operator_has_overtaken_changes_nothing():
    async with protected_regions() as loss:
        await loss.lose()
        await loss.kill()
        with killed_after(2):
            await loss.run(FAILOVER)
        survivor = RegionNode("b", loss.b.node.url, NodeAccess())
        waiting = await plan_failover(survivor, "a", [], is_dry_run=False)
        await loss.run(FAILOVER)
        await loss.revive()
        await loss.run(FAILBACK)
        await loss.kill()  # else the plan is refused because the region answers
        await waiting.run()
        assert "another command" in waiting.report.parts["topics"].problems[0]
        rules = (await loss.b.node.read("/mirror/rules"))["rules"]
        assert not [rule["topic"] for rule in rules if rule["promoted"]]


async def test_a_key_that_was_erased_during_the_outage_is_not_loaded():
    async with protected_regions(has_topics=False) as loss:
        await loss.lose()
        await loss.kill()
        await loss.must(loss.b, "/keys/destroy", {"subject": "jobs/gone", "erase": True})
        await pause_s(5)
        del loss.keys["jobs/gone"]
        await loss.run(FAILOVER)
        assert await jobs(loss, loss.b) == loss.keys
        await loss.revive()
        await loss.run(FAILBACK)
        assert await jobs(loss, loss.a) == loss.keys

        await loss.put(loss.a, gone="anew")
        await pause_s(5)
        await fail_over(loss)
        assert await jobs(loss, loss.b) == loss.keys


@pytest.mark.parametrize("order", ["ac", "ca"])
async def test_two_lost_regions_each_get_their_own_keys_back(order):
    async with protected_regions(names="abc", has_topics=False) as loss:
        b, c = loss.b, loss.world["c"]
        await loss.must(b, "/mirror", {"from": "c", "topic": LOG})
        of_c = {"jobs/of-c": 1, "jobs/kept": 1}
        await loss.write_keys(c, of_c)
        await pause_s(10)
        await fail_over(loss)
        await loss.run("failover --from c --to b --even-if-reachable")
        await loss.put(b, next=9)
        await loss.revive()
        for home in order:
            await loss.run(f"failback --from b --to {home}")
        assert await jobs(loss, c) == of_c
        assert await jobs(loss, loss.a) == loss.keys


async def test_a_log_that_was_refused_and_then_forced_comes_home():
    async with protected_regions(names="abc", has_topics=False) as loss:
        loss.world.cut("b", "c")
        loss.world.cut("a", "c")
        await loss.lose()
        await loss.kill()
        assert "--force" in await loss.run(FAILOVER, 1)
        await loss.run("log promote scheduler --to b --force")
        await loss.run(FAILOVER)
        await loss.append(loss.b, b"away")
        await loss.revive()
        await loss.run(FAILBACK)
        assert (await loss.origins(loss.a))["scheduler"] == "a"
        assert await loss.held_entries(loss.a) == loss.entries


async def test_a_topic_that_was_deleted_meanwhile_holds_up_no_other():
    async with protected_regions() as loss:
        a, b = loss.a, loss.b
        await a.open_log().create_topics([TopicSpec("trial", 1)])
        loss.produce(a, "trial", "one")
        await loss.must(b, "/mirror", {"from": "a", "topic": "trial", "same_name": True})
        await pause_s(10)
        output = await fail_over(loss)
        b.cluster.delete("trial")
        loss.produce(b, "orders", "away")
        await loss.revive()
        await loss.run(f"{FAILBACK} --wait 20")
        assert loss.unread(a, "nobody", "orders") == "read unread away"
        assert loss.unread(a, "nobody", "trial") == "one"
        assert "Debezium" not in output
        assert "logs are not included" not in output


async def test_restricted_keys_do_not_leave_the_survivor():
    async with protected_regions(has_topics=False) as loss:
        await fail_over(loss)
        await loss.b.stop()
        loss.b.configure(residency={"key_spaces": {"own": ["b"]}})
        await loss.b.start()
        await loss.revive()
        assert "own/x" in await loss.run(f"{FAILBACK} --bring 'own/*'", 1)
        await loss.run(FAILBACK)
        assert await loss.held_keys(loss.a) == loss.keys


async def test_failovers_in_both_directions_are_undone_in_reverse_order():
    async with protected_regions(has_topics=False) as loss:
        a, b = loss.a, loss.b
        await loss.must(a, "/mirror", {"from": "b", "topic": LOG})
        await fail_over(loss)
        await loss.put(b, next=9, new=1)
        await loss.revive()
        await loss.lose()
        await pause_s(12)
        await loss.run("failover --from b --to a --keep b")
        await loss.put(a, next=10)
        await loss.revive()
        assert "dwcp failback --from a --to b" in await loss.run(FAILBACK, 3)
        await loss.run("failback --from a --to b")
        await loss.run(FAILBACK)
        assert await loss.held_keys(a) == loss.keys
        assert await loss.held_keys(b) == {"own/x": 1}
        assert await loss.origins(a) == {"scheduler": "a", "own": "b"}
