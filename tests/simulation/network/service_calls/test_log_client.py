"""`dwcp_client` with a log that fails over."""

import io
import random

import pytest
from dwcp_client import DwcpError


async def reason(call):
    with pytest.raises(DwcpError) as caught:
        await call
    return caught.value.reason


async def test_followers_pass_a_takeover_or_hear_that_their_entries_are_stranded(world):
    east, west, south = (region.client for region in world.regions)
    state = io.BytesIO(random.Random(1).randbytes(700_000))
    await east.append_log("raft", failover=True)
    await east.append_log("raft", [(1, 2, b"a"), (1, 5, b"b")], previous_index=0)
    for _ in range(2):
        await east.put_log_snapshot("raft", state, index=2, term=1, trim=True, wait="all")
    loaded = io.BytesIO()
    assert (await west.get_log_snapshot("raft", loaded))[:3] == (2, 1, 700_000)
    assert loaded.getvalue() == state.getvalue()
    assert await reason(anext(west.read_log("raft", 1))) == "EntriesGone"
    in_south = south.follow_log("raft", 3)
    assert await anext(in_south) == (1, 5, b"b")

    await world.cut(world.east)
    await east.append_log("raft", [(1, 6, b"stranded")])
    in_east = east.follow_log("raft", 6)
    assert await anext(in_east) == (1, 6, b"stranded")
    assert (await west.promote_log("raft", dry_run=True))["dry_run"]
    assert (await west.promote_log("raft"))["epoch"] == 2
    assert await reason(west.append_log("raft", [(1, 6, b"")], epoch=1)) == "NotOrigin"
    late = west.put_log_snapshot("raft", state, index=9, term=1, epoch=1)
    assert await reason(late) == "NotOrigin"
    await west.append_log("raft", [(1, 6, b"new"), (1, 7, b"")], epoch=2)
    assert await anext(in_south) == (1, 6, b"new")

    await world.heal()
    assert await reason(anext(in_east)) == "Overwritten"
    assert (await east.describe_log("raft"))["stranded"]["first_index"] == 6
