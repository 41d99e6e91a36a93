"""A node finishes or undoes the moves of guests whose notes release 0.4.0 wrote."""

import shutil
import tempfile
from contextlib import AsyncExitStack
from pathlib import Path

import pytest

from tests.harness.bare_guests import Hosts
from tests.harness.guest import QEMU
from tests.harness.releases import FIFTH
from tests.harness.upgrade.recorded import RECORDINGS


@pytest.mark.skipif(not shutil.which(QEMU), reason="a guest needs Debian's qemu-system-x86")
async def test_a_guest_runs_at_the_target_only_if_it_was_handed_over():
    async with AsyncExitStack() as stack:
        folder = stack.enter_context(tempfile.TemporaryDirectory())  # sockets have short paths
        hosts = Hosts(Path(folder))
        stack.push_async_callback(hosts.close)
        shutil.copytree(RECORDINGS / FIFTH / "move", hosts.here, dirs_exist_ok=True)
        kept, not_started = await migrated(hosts, "kept.qmp")
        given, arrived = await migrated(hosts, "given.qmp")

        hosts.source.resume()

        async with hosts.linked():
            await kept.reaches("running")
            await given.reaches("ended")
        assert (await not_started.state(), await arrived.state()) == ("paused", "running")


async def migrated(hosts, name):
    """Return the source's and the target's QEMU as they are just before the handover."""
    uri = f"unix:{hosts.outside / name}"
    source = await hosts.qemu(hosts.here / name)
    target = await hosts.qemu(hosts.there / name, "-S", "-incoming", uri)
    await source.ask("migrate", uri=uri)
    await source.reaches("postmigrate")
    await target.reaches("paused")
    return source, target
