"""Whatever a release offered is still there. Additions are free, unless they are required."""

import asyncio
import contextlib

import pytest

from dwcp.deprecated.config import OLD_KEYS
from tests.harness.releases import RELEASES
from tests.harness.repository import ROOT
from tests.harness.surface import observed
from tests.harness.surface.declared import declared_surface
from tests.harness.surface.recorded import OBSERVED_KINDS, RETIRED, load_surface
from tests.harness.surface.regions import CURRENT, two_regions
from tests.harness.waiting import pause_s, until


def subjects(entries, *kinds):
    return {entry.partition(" ")[2] for entry in entries if entry.partition(" ")[0] in kinds}


def declared_today(recorded):
    entries = declared_surface(ROOT, subjects(recorded, "command"), subjects(recorded, "import"))
    return entries | {f"config {key}" for key in OLD_KEYS}


@pytest.mark.parametrize("release", RELEASES)
def test_no_command_flag_setting_route_or_import_is_removed(release):
    recorded = load_surface(release)
    offered = {entry for entry in recorded if not entry.startswith(("required ", *OBSERVED_KINDS))}

    missing = offered - declared_today(recorded)

    assert not missing, "\n".join(sorted(missing))


@pytest.mark.parametrize("release", RELEASES)
def test_no_released_command_or_function_requires_more(release):
    recorded = load_surface(release)
    released = subjects(recorded, "command", "import", "member")

    newly_required = subjects(declared_today(recorded) - recorded, "required")

    assert [entry for entry in newly_required if entry.partition(": ")[0] in released] == []


def test_the_upgrade_guide_names_what_is_retired_or_deprecated():
    guide = (ROOT / "docs" / "upgrading.md").read_text()

    assert [name for name in (*RETIRED, *OLD_KEYS) if f"`{name}`" not in guide] == []


@pytest.mark.timeout(400)
async def test_no_json_key_or_metric_is_removed(tmp_path):
    recorded = set().union(*map(load_surface, RELEASES))
    missing = {entry for entry in recorded if entry.startswith(OBSERVED_KINDS)}
    async with two_regions(tmp_path) as (east, west):
        await asyncio.gather(east.start(CURRENT), west.start(CURRENT))
        await observed.write_state(east, west)
        await observed.mirror_orders(east, west)

        async def all_seen():
            await pause_s(1)  # some keys appear only once links have taken samples
            sources = {entry.partition(": ")[0] for entry in missing}
            commands = [line for line in observed.COMMANDS if f"json dwcp {line}" in sources]
            missing.difference_update(
                await observed.http_surface(west),
                await observed.command_surface(CURRENT, east, west, commands),
            )
            return not missing

        with contextlib.suppress(TimeoutError):
            await until(all_seen, 90, "every recorded entry")

    assert not missing, "\n".join(sorted(missing))
