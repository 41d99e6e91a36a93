"""The mirror's window grows with its link, unless the operator has set it."""

from random import Random

import pytest

from connectors.log import NewRecord, TopicSpec
from streams.links.control import LinkControl
from streams.mirror.rules.rule import Rule
from tests.harness.waiting import pause_s
from transport.amst.samples import LinkSampler, StreamReading


@pytest.mark.parametrize("adapts_window", [True, False])
async def test_a_backlog_outgrows_the_first_window(mirrors, adapts_window):
    control, dice = LinkControl(), Random(1)
    control.least_rtt_ms = 200
    control.observe(LinkSampler(0).sample(10**9, {1: StreamReading(acked_bytes=5_000_000)}))
    mirrors.east.create(TopicSpec("bulk", 1))
    for _ in range(400):
        mirrors.east.append("bulk", 0, NewRecord(None, dice.randbytes(10_000), (), 1))
    source = mirrors.start("east", window_bytes=20_000, adapts_window=adapts_window)
    target = mirrors.start("west", [Rule("east", "bulk")])
    mirrors.link(source, target, dice=Random(2), control=control)
    await pause_s(10)

    assert (len(mirrors.west.records("east.bulk", 0)) == 400) is adapts_window
