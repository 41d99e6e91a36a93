"""A running mirror follows its link's controller and reports forecasts, in virtual time."""

import pytest

from streams.links.control import MIRROR, LinkControl


@pytest.mark.parametrize(
    ("encoding", "small", "burst"),
    [("auto", "raw", "window"), ("raw", "raw", "raw"), ("window", "window", "window")],
)
async def test_configured_encoding_reaches_the_units(pair, encoding, small, burst):
    control = LinkControl()
    await pair.restart(east={"encoding": encoding})
    ship = pair.source.ship
    pair.source.ship = lambda *arguments, **_: ship(*arguments, control=control)

    for word, expected in (("a" * 9_000, small), ("b" * 600_000, burst)):
        await pair.mirror(word)
        controller = control.flows[MIRROR]
        controller.decide(1.0, None, is_behind=False)

        assert pair.copied().endswith(word)
        assert (controller.output_bytes_s > len(word) / 4) == (expected == "raw")


async def test_source_checks_retention_while_the_link_is_down(pair):
    assert (await pair.mirror("a"))["catch_up"] == "caught up"
    await pair.source.log.alter_topic_settings("t", {"retention.bytes": "1000"})

    await pair.stop(pair.source, pair.target)
    pair.write("b" * 2_000)
    await pair.settled()

    assert (await pair.settled())["catch_up_s"] is None
    at_source = pair.row(node=pair.source)
    assert (at_source["catch_up"], at_source["retention_loss_s"]) == ("stalled", 0)
