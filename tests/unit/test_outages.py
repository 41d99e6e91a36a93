"""The grace that a partition's outages give, and how its marks show them."""

from unittest.mock import AsyncMock

import pytest

from connectors.log import Appended, LogRecord, RecordRange
from schemas.state_records import MARK
from schemas.time_marks import MarkKind, mark_kind_in
from streams.state.crdt.outages import OUTAGES_KEPT
from streams.state.partitions.appending.marker import Marker
from streams.state.records.conversion import without_originals
from streams.state.records.previews import reviewed_header
from streams.state.snapshots.outages import outage_headers, read_outages
from tests.harness.reviewed_regions import ENTITY, World

KINDS = {"s": MarkKind.SERVING, "f": MarkKind.FIRST, "-": MarkKind.TIME_ONLY, "o": None}


def expiry_s(marks, ttl_s):
    """Return when a peer reports a dead host. Each letter is one second's mark in its home."""
    home, peer = world = World("home", "peer")
    home.write({"document": {}, "ttl_s": ttl_s})
    state, told = peer.state, []
    peer.receive(home)
    state.listeners.append(lambda name: told.append(state.expiry.absence(state.read(name))))
    for second, letter in enumerate(marks.ljust(5_000, marks[-1])):
        home.append(MARK)
        peer.receive(home)
        state.expiry.note_mark("home", world.now_ms, KINDS[letter])
        state.expire(world.now_ms, 10)
        if "expired" in told:
            assert told in (["expired"], ["unheard", "expired"])
            return second
        if told:
            assert state.expiry.unheard_regions(state.read(ENTITY)) == ["home"]
        world.now_ms += 1_000
    return None


@pytest.mark.parametrize(
    ("marks", "ttl_s", "expected_s"),
    [
        pytest.param("s-s--s", 30, 30, id="no outage"),
        pytest.param("s" * 31 + "-", 30, 30, id="outage after the expiry"),
        pytest.param("s" + "-" * 119 + "s", 30, 150, id="one more lifetime"),
        pytest.param("s" + "-" * 28 + "s", 30, 59, id="outage ends before the deadline"),
        pytest.param("s-fs", 2, 17, id="quick handover, short lifetime"),
        pytest.param("s" * 990 + "-" * 10 + "s", 1_000, 1_300, id="long lifetime"),
        pytest.param("s" + "-" * 1_199 + "s", 1_000, 2_200, id="long lifetime and outage"),
        pytest.param(("s" * 10 + "-" * 10) * 99, 30, 163, id="repeated outages"),
        pytest.param("s----" * 99, 30, 30 + 5 * OUTAGES_KEPT, id="hardly ever served"),
        pytest.param("o-", 30, 30, id="older release"),
        pytest.param("sso-", 30, 30, id="rolled back"),
        pytest.param("o" + "-" * 19 + "fs", 30, 50, id="upgraded"),
    ],
)
def test_a_dead_host_expires_after_its_grace(marks, ttl_s, expected_s):
    assert expiry_s(marks, ttl_s) == expected_s


def test_only_the_mark_of_an_older_owner_is_shipped_without_a_kind():
    written = [(), reviewed_header(0), (*reviewed_header(0), MarkKind.FIRST.header)]
    part = RecordRange(0, 0, 1, [LogRecord(0, 0, None, MARK, headers) for headers in written])

    shipped = [record.headers for record in without_originals(part).records]
    assert shipped == [(MarkKind.TIME_ONLY.header,), (), (MarkKind.FIRST.header,)]


def test_the_time_of_an_older_manifest_begins_the_outage_of_an_upgrade():
    manifest = LogRecord(0, 7_000, b"manifest", b"", ())
    regions = read_outages(manifest, "home")
    regions["home"].note_serving(60_000, is_new_owner=True)

    assert regions["home"].outages == [(7_500, 60_000)]
    assert read_outages(manifest._replace(headers=outage_headers(regions, 0)), "home") == regions


async def test_an_owner_does_not_claim_to_serve_while_a_write_hangs():
    clock = AsyncMock(**{"append.return_value": Appended([0])})
    marker = Marker(clock)
    with marker.writing():
        await marker.append((), 1)
        await marker.append((), 1)
    with marker.writing():
        await marker.append((), 1)

    kinds = [mark_kind_in(call.args[0].headers) for call in clock.append.call_args_list]
    assert kinds == [MarkKind.FIRST, MarkKind.TIME_ONLY, MarkKind.SERVING]
