"""Grants never exceed an offer, and end by release or expiry."""

import asyncio

import pytest
from dwcp_client import Client, DwcpError

from tests.harness.simulated.nodes.world import OFF
from tests.harness.waiting import pause_s, until


async def outcome(client, request, lender, **options):
    try:
        return await client.grant(request, lender, **options)
    except DwcpError as error:
        return error.reason


async def free(region, kind):
    return (await region.client.account(region.name, kind))["free"]


@pytest.mark.long
async def test_concurrent_grants_through_two_nodes_never_overdraw(world):
    west = world.west.node.region
    node = west.launch(link=OFF, mirror=OFF, state=OFF)
    await west.settled()
    second = await west.world.enter_async_context(Client(node.url, timeout_s=90))
    await world.west.client.offer("gpu", 20)
    clients = [world.east.client, second, world.south.client, second] * 13
    requests = [(client, await client.request("gpu", 3)) for client in clients]

    outcomes = await asyncio.gather(*(outcome(*request, "west") for request in requests))

    assert sorted(outcomes) == ["NotEnoughFree"] * 46 + ["west"] * 6

    async def is_published():
        entity = await world.west.client.get("grants/west/gpu")
        return entity is not None and entity.document["free"] == 2

    await until(is_published, 60, "the account in the state")


async def test_of_two_lenders_one_wins_and_the_other_keeps_its_offer(world):
    lenders = (world.west, world.south)
    for lender in lenders:
        await lender.client.offer("cpu", 8)
    request = await world.east.client.request("cpu", 5)

    winners = await asyncio.gather(*(world.east.client.grant(request, r.name) for r in lenders))

    (winner,) = set(winners)
    for lender in lenders:
        assert await free(lender, "cpu") == (3 if lender.name == winner else 8)


async def test_a_repeated_grant_counts_once_and_a_released_one_stays_ended(world):
    east, kind = world.east.client, "nvidia.com/a100 80%"
    await world.west.client.offer(kind, 4)
    request = await east.request(kind, 3)
    assert [await east.grant(request, "west") for _ in range(2)] == ["west", "west"]
    assert await free(world.west, kind) == 1

    assert [await east.release(request) for _ in range(2)] == [True, False]
    assert await outcome(east, request, "west") == "GrantEnded"
    assert await free(world.west, kind) == 4


@pytest.mark.parametrize("releasing", ["east", "west"])
@pytest.mark.parametrize("document", [None, {"region": "east", "kind": "cpu", "amount": 1}, {}])
async def test_a_grant_is_released_whatever_became_of_its_request(world, releasing, document):
    client = world.regions[releasing == "west"].client
    await world.west.client.offer("gpu", 4)
    request = await world.east.client.request("gpu", 4)
    await world.east.client.grant(request, "west")
    entity = f"requests/{request}"
    writing = client.delete(entity) if document is None else client.put(entity, document)
    await client.get(entity, token=await writing)

    assert await client.release(request)
    assert await free(world.west, "gpu") == 4
    with pytest.raises(DwcpError, match="no entity 'requests/unknown'"):
        await client.release("unknown")


@pytest.mark.long
async def test_the_lender_may_grant_and_take_back_but_a_third_region_may_not(world):
    await world.west.client.offer("tpu", 4)
    for region in (world.west, world.south):
        token = await region.client.put(
            "requests/r", {"region": "east", "kind": "tpu", "amount": 1}
        )
        await region.client.get("requests/r", token=token)

    assert await outcome(world.south.client, "r", "west") == "WrongRegion"
    assert await outcome(world.west.client, "unknown", "west") == "NotFound"
    assert await outcome(world.west.client, "r", "west") == "west"
    await world.cut(world.east)
    assert await world.west.client.release("r")


REFUSALS = [
    (1_000, "west", "NotEnoughFree"),
    (1, "south", "NoOffer"),
    (1, "mars", "InvalidChange"),
    (-5, "west", "InvalidChange"),
]


async def test_refusals(world):
    for amount, lender, reason in REFUSALS:
        await world.west.client.offer("fpga", 4)
        request = await world.east.client.request("fpga", amount)

        assert await outcome(world.east.client, request, lender) == reason
        assert await free(world.west, "fpga") == 4


@pytest.mark.long
async def test_a_grant_expires(world):
    async def free():
        return (await world.west.client.account("west", "ram"))["free"]

    await world.west.client.offer("ram", 4)
    request = await world.east.client.request("ram", 4)
    assert await world.east.client.grant(request, "west", ttl_s=1) == "west"
    await pause_s(0.8)
    assert await free() == 0

    await until(free, 5, "the expiry")
