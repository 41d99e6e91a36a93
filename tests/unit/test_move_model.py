"""The pure parts of a move, and the queue in front of its session."""

import os

import numpy as np
import pytest

from schemas.errors import MoveError
from streams.move.link.session import Conversation, MoveLink
from streams.move.model.convergence import Convergence, Rates, Sample
from streams.move.model.outbox import Joiner
from streams.move.model.pages import PAGE_BYTES, page_hashes
from streams.move.model.patches import apply_patch, make_patch
from streams.move.model.phases import Event, Phase, advance
from streams.move.model.window import SHORT_QUEUE_S, Window
from tests.harness.waiting import until

MB = 10**6


def test_only_the_target_s_refusal_brings_a_given_guest_back():
    ways_back = [event for event in Event if advance(Phase.HANDOVER, event) is Phase.UNDO]
    assert ways_back == [Event.REFUSED]
    assert {advance(Phase.UNDO, event) for event in Event} == {Phase.UNDO, Phase.STAYED}


def verdict(written_at):
    """Copy 10 GB at 10 MB/s while the guest writes so much each second."""
    convergence = Convergence(0)
    left = 10_000 * MB
    second = 0
    while left > 0:
        if rates := convergence.observe(Sample(second, second * 10 * MB, left)):
            return second, rates
        left += written_at(second) - 10 * MB
        second += 1
    return None


def test_a_copy_ends_or_gets_both_rates():
    assert verdict(lambda _: 9 * MB) is None
    assert verdict(lambda _: 25 * MB) == (15, Rates(25 * MB, 10 * MB))
    assert verdict(lambda _: 10 * MB) == (15, Rates(10 * MB, 10 * MB))


def test_a_short_burst_does_not_end_a_long_copy():
    assert verdict(lambda second: 25 * MB if 800 < second < 840 else 0) is None


def test_a_patch_fails_on_other_pages_than_were_hashed():
    old = os.urandom(3 * PAGE_BYTES)
    new = os.urandom(PAGE_BYTES) + old[PAGE_BYTES:]
    patch = make_patch(new, page_hashes(old), np.zeros(3, np.bool_))
    assert apply_patch(patch, old) == new
    with pytest.raises(MoveError, match="checksum"):
        apply_patch(patch, bytes(len(old)))


@pytest.mark.parametrize("foreign_queue_s", [0, 1])
def test_the_window_fills_the_link_with_a_short_queue(foreign_queue_s):
    window = Window()
    window.queue_s = SHORT_QUEUE_S
    window.observe(100, 0.08)
    path_s = 0.08 + foreign_queue_s
    for _ in range(200):
        window.observe(window.size_bytes, max(path_s, window.size_bytes / (10 * MB)))
    assert path_s < window.size_bytes / (10 * MB) < 4 * path_s


async def test_moves_take_turns_and_a_cancelled_one_sends_no_more():
    submitted = []
    link = MoveLink("iad-1", submitted.append)
    link.room_bytes = lambda: allowed - len(submitted)
    allowed = 1
    large = Conversation(link, "large")
    large.send("extent", body=bytes(4 * MB))
    link.send("small", "extent", body=b"s" * 100_000)
    allowed = 5
    await until(lambda: len(submitted) == allowed, 1, "the parts")
    allowed = 1_000
    large.abort()

    units = filter(None, map(Joiner().feed, submitted))
    assert [(unit["kind"], unit["body"]) for unit in units] == [
        ("extent", b"s" * 100_000),
        ("abort", b""),
    ]
    assert sum(map(len, submitted)) < MB / 2
