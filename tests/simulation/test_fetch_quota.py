"""A fetch quota shows as a slow link, although each response arrives at once."""

import asyncio
from types import SimpleNamespace

import pytest

from connectors.kafka.consumer.followed import FollowedPartitions
from connectors.kafka.consumer.rounds import Round, Rounds
from connectors.kafka.protocol.fetch import FetchResponse
from connectors.timing import now_s


async def test_the_allowed_rate_is_shown_until_the_quota_is_lifted():
    cluster = SimpleNamespace(connections=SimpleNamespace(least_response_s=0.001))
    rounds = Rounds(cluster, FollowedPartitions(), 1 << 20, 8 << 20, is_copying=True)
    channel, round_ = (("broker", 1), 0), Round({}, 100, 1 << 20, 1 << 20, 1)

    async def respond(size_bytes, throttle_ms):
        rounds.note_bytes(channel, size_bytes)
        rounds.note_response(channel, round_, FetchResponse(throttle_ms, 0, {}, 0))
        await asyncio.sleep(1)

    for _ in range(30):
        await respond(500_000, 0)
        await respond(20, 1_000)
    assert rounds.slow_rate.at(now_s()) == pytest.approx(250_000, rel=0.15)

    for _ in range(30):
        await respond(500_000, 0)
    assert rounds.slow_rate.at(now_s()) is None
