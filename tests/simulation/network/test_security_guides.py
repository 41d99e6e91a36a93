"""Types the `sh` blocks of the guides to security, residency and erasure, at simulated nodes."""

import asyncio
import contextlib
import json
import re
import shlex
from pathlib import Path

import pytest
import yaml

from streams import topics
from tests.harness.cli import typed
from tests.harness.markdown import fenced
from tests.harness.repository import ROOT
from tests.harness.simulated.nodes.seams import Timers
from tests.harness.web_node import ON, web_world

ANN, BOB = "patients/17", "patients/18"
_STEP = re.compile(r"```sh\n(.*?)```\n(?:\n```text\n(.*?)```)?", re.DOTALL)
_ARRIVAL_S = 5


class Reader:
    """Goes through a page, and compares each `sh` block's output with the `text` block below it."""

    def __init__(self, page):
        text = (ROOT / "docs" / page).read_text()
        self.steps = _STEP.findall(text)
        self.settings = [yaml.safe_load(block) for block in fenced(text, "yaml")]

    async def types(self, last_exit_code=0):
        block, expected = self.steps.pop(0)
        results = []
        for line in block.splitlines():
            program, *words = shlex.split(line, comments=True)
            assert program == "dwcp"
            results.append(await typed(shlex.join(words)))
            await asyncio.sleep(_ARRIVAL_S)

        output = "".join(result.output for result in results)
        *exit_codes, exit_code = (result.exit_code for result in results)
        assert (any(exit_codes), exit_code) == (False, last_exit_code), output
        parts = (re.escape(" ".join(part.split())) for part in expected.split("..."))
        assert re.search(".*".join(parts), " ".join(output.split())), output


@pytest.fixture(autouse=True)
def _in_an_empty_folder(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("XDG_DATA_HOME", str(tmp_path))
    # The spinner needs a real thread.
    monkeypatch.setattr("rich.console.Console.status", lambda *_: contextlib.nullcontext())


async def start(world, **sections):
    for region in world:
        region.configure(state={"partition_count": 2})
        region.configure(**sections)
    await world.start()
    for region in world:
        await typed(f"context add {region}", region.node)


def certificates(name):
    return set(re.findall(r"-\n([^-]+)\n-", Path("certs", name).read_text()))


def compact_keys(source, target):
    source.cluster.compact((topics.KEYS, 0))
    target.cluster.compact((f"{source}.{topics.KEYS}", 0))


def keep_only_newest_master_key():
    path = Path("master-keys.json")
    newest, _ = json.loads(path.read_text())["keys"]
    path.write_text(json.dumps({"keys": [newest]}))


async def test_certificates_are_issued_renewed_and_given_a_new_authority():
    reader = Reader("security.md")
    await typed("certs init")
    first_authority = certificates("ca.pem")

    await reader.types()
    await reader.types()
    issued = certificates("client-dashboard.pem") | certificates("client-billing.pem")
    await reader.types()
    assert not issued & (certificates("client-dashboard.pem") | certificates("client-billing.pem"))
    await reader.types()

    assert len(certificates("ca.pem")) == 1
    assert certificates("ca.pem") != first_authority
    assert reader.steps == []


@pytest.mark.long("simulation/test_residency_gaps.py and test_region_restrictions.py")
async def test_a_rule_is_set_made_stricter_and_made_looser():
    reader = Reader("residency.md")
    rules, dropping = reader.settings
    stricter = {"key_spaces": {"patients": ["eu-west"]}}
    async with web_world(["eu-west", "us-east", "ap-south"], rare=Timers.BESIDE_STATE) as world:
        eu_west, us_east, ap_south = world
        await start(world, **rules)
        await reader.types(last_exit_code=3)
        assert await us_east.document(ANN) == {"name": "Ann"}

        for region in world:
            await region.restart(residency=stricter)
        await asyncio.sleep(60)
        await reader.types()
        await us_east.restart(**dropping)
        await world.until(lambda: us_east.shown(ANN) is None, 120, "drop in us-east")
        assert await eu_west.document(ANN) == {"name": "Ann"}

        await eu_west.launch().ready()  # eu-west-1, which never gets the looser rule
        for region in world:
            await region.restart(**rules)
        await asyncio.sleep(60)
        assert us_east.shown(ANN) is None
        await reader.types()
        await world.until(lambda: us_east.shown(ANN), 180, "the entity in us-east")
        assert ap_south.shown(ANN) is None
    assert reader.steps == []


async def test_a_subject_is_encrypted_and_erased_and_the_master_key_replaced():
    reader = Reader("erasure.md")
    (encryption,) = reader.settings
    await reader.types()
    async with web_world(["eu-west", "us-east"], rare=Timers.BESIDE_STATE) as world:
        eu_west, us_east = world
        await start(world, mirror=ON, **encryption)
        await reader.types()
        stored = eu_west.stored(topics.STATE, eu_west.partition_of(ANN))
        values = b"".join(record.value for record in stored)
        assert b"jwe" in values
        assert b'"Ann"' not in values

        await reader.types()
        assert [await region.document(ANN) for region in world] == [None, None]

        assert (await typed(f"erase {ANN} --dry-run")).exit_code == 1
        compact_keys(eu_west, us_east)
        await reader.types()

        await eu_west.node.write({"entity": BOB, "document": {"name": "Bob"}})
        await reader.types()
        await reader.types()
        compact_keys(eu_west, us_east)
        keep_only_newest_master_key()
        await us_east.restart()
        assert await us_east.document(BOB) == {"name": "Bob"}
    assert reader.steps == []
