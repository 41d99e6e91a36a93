"""`/watch?from=` over HTTP, through the Python client, its fake and the command."""

import asyncio
import contextlib
import json

import pytest
from click.testing import CliRunner
from dwcp_client import Client, DwcpError, FakeClient

from dwcp.cli.state import watch
from streams import topics
from streams.state.live import feed, plain_watch, resumable
from streams.state.queries.filters import Filter
from tests.harness.waiting import until
from tests.harness.web_node import one_node


@pytest.fixture
async def publishing():
    async with one_node() as node:
        status = node.module("state").status
        await until(lambda: not status()["merged_topic"]["waiting"], 60, "the filled topic")
        yield node


def url_of(client):
    return str(client.make_url("")).rstrip("/")


async def command(url, *arguments):
    return await asyncio.to_thread(CliRunner().invoke, watch, [*arguments, "--url", url])


async def first_of(entities):
    async with contextlib.aclosing(entities):
        return await anext(entities)


@pytest.mark.parametrize("is_fake", [False, True])
async def test_a_client_and_its_fake_resume_alike(publishing, is_fake):
    async with FakeClient() if is_fake else Client(publishing.url) as dwcp:
        await dwcp.put("job-1", {})
        await dwcp.put("vm-1", {"n": 1}, type="vm")
        progress = []
        written = await first_of(dwcp.watch("vm-", start="start", on_progress=progress.append))
        await dwcp.delete("vm-1")
        deleted = await first_of(dwcp.watch("vm-", start=written.position))
        again = await first_of(dwcp.watch("vm-", start=progress[0].position))
        with pytest.raises(DwcpError, match="give now, start") as refused:
            await first_of(dwcp.watch(start="yesterday"))

    assert (written.entity, written.type, written.document) == ("vm-1", "vm", {"n": 1})
    assert (deleted.entity, deleted.type, deleted.document) == ("vm-1", "", None)
    assert again.version == written.version < deleted.version
    assert refused.value.reason == "InvalidChange"


async def test_the_command_counts_entities_and_prints_positions(publishing):
    await publishing.write({"entity": "vm-1", "document": {"n": 1}})

    done = await command(publishing.url, "--from", "start", "--count", "1")

    first, *_, last = map(json.loads, done.stdout.splitlines())
    assert (done.exit_code, sorted(first)) == (0, ["caught_up", "position"])
    assert sorted(last) == ["document", "entity", "position", "type", "version"]


async def test_a_node_without_the_topic_names_the_setting():
    async with one_node(state={"merged_topic": False}) as node:
        status, body = await node.get("/watch?from=now")

    assert (status, body["error"]["reason"]) == (404, "ModuleOff")
    assert "state.merged_topic: false" in body["error"]["message"]


async def test_a_recreated_topic_ends_a_watch_and_refuses_its_position(publishing):
    async with publishing.client.get("/watch?from=now") as response:
        position = json.loads(await response.content.readline())["position"]
        publishing.region.cluster.recreate(topics.MERGED)
        last = json.loads((await response.text()).splitlines()[-1])
    async with publishing.client.get("/watch", params={"from": position}) as refusal:
        reasons = [answer["error"]["reason"] for answer in (last, await refusal.json())]

    assert (refusal.status, reasons) == (410, ["PositionExpired"] * 2)


async def test_watches_are_limited_and_one_that_left_makes_room(publishing, monkeypatch):
    async def status():
        async with publishing.client.get("/watch?from=now") as response:
            return response.status

    async def has_room():
        return await status() == 200

    monkeypatch.setattr(resumable, "RESUMABLE_MAX", 1)
    monkeypatch.setattr(feed, "KEEP_ALIVE_S", 0.02)
    async with publishing.client.get("/watch?from=now"):
        assert await status() == 503
    await until(has_room, 60, "a free place")


async def test_a_server_that_stops_ends_its_watches(publishing):
    async with publishing.client.get("/watch?from=now") as response:
        await publishing.stop()
        await until(lambda: response.content.exception() is not None, 60, "the watch's end")


@pytest.mark.parametrize("is_forwarded", [False, True])
async def test_a_plain_watch_keeps_nothing_for_a_client_that_is_too_far_behind(
    monkeypatch, is_forwarded
):
    async def lines(*_, **__):
        for number in range(50):
            yield b'{"entity": "%d"}\n' % number

    monkeypatch.setattr(
        plain_watch, "WATCH_PENDING_BYTES_MAX" if is_forwarded else "WATCH_PENDING_MAX", 30
    )
    unread = plain_watch.PlainWatch(Filter(), None, plain_watch.Budgets())
    if is_forwarded:
        await unread._follow("url", lines, asyncio.Event())
    else:
        for number in range(50):
            unread.queue_own(0, f"vm-{number}", b"{}")

    assert (unread._pending, unread._error.reason) == ({}, "TooSlow")
