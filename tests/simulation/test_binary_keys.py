"""Keys and values that begin with a zero byte, as schema ids do, count whole in comparisons."""

import json
import struct
from functools import partial

import pytest

from connectors.log import NewRecord
from schemas.errors import SchemaRegistryError
from streams.mirror.registry.client import Registry
from tests.harness.simulated.lost_region import Loss
from tests.harness.simulated.mirror_clusters import COPY
from tests.harness.simulated.mirror_commands import verify
from tests.harness.simulated.mirrormaker import left_by_mirrormaker
from tests.harness.waiting import pause_s

COMPACTED = {"cleanup.policy": "compact"}
SCHEMA_IDS = {"east": 1_001, "west": 2_002}


def windowed(number):
    """Return a key as Kafka Streams writes it for an integer and a time window."""
    return struct.pack(">iq", number, 1_700_000_000_000)


def framed(region, text=b"value"):
    return struct.pack(">xi", SCHEMA_IDS[region]) + text


class OneSchema(Registry):
    """Has one schema for the keys and the values of `t`; its URL is its region."""

    async def _ask(self, _method, path, *_, **__):
        number = SCHEMA_IDS[self.url]
        if path.startswith("/schemas/ids/"):
            uses = [{"subject": subject, "version": 1} for subject in ("t-key", "t-value")]
            return uses if f"/{number}/" in path else None
        return [1] if "/versions?" in path else {"id": number, "version": 1, "schema": "{}"}


@pytest.fixture(params=["linked", "direct", "translated"])
def loss(mirrors, request):

    mirrors.use_registries(OneSchema)
    loss = Loss(mirrors, is_direct=request.param == "direct")
    loss.options["schema_ids"] = request.param == "translated"
    return loss


async def begin(loss, records):
    await loss.begin("", COMPACTED, billing=0)
    loss.kafka["east"].write("t", [*records, (framed("east"), framed("east"))])
    await pause_s(30)


def rewrite(cluster, change):
    log = cluster._partition("t", 0)
    log.records = change(log.records)


def with_values(*values):
    def change(records):
        changed = [r._replace(value=value) for r, value in zip(records, values, strict=False)]
        return changed + records[len(values) :]

    return change


ONE_GIB, EIGHT_GIB = struct.pack(">q", 1 << 30), struct.pack(">q", 8 << 30)
DAMAGE = {
    "none": list,
    "lost keys": lambda records: records[2:],
    "swapped values": with_values(EIGHT_GIB, ONE_GIB),
}


@pytest.mark.long_except("linked-swapped values", "direct-lost keys", "translated-none")
@pytest.mark.parametrize("damage", DAMAGE)
async def test_a_failback_and_verify_compare_whole_tables(loss, damage):
    await begin(loss, zip(map(windowed, range(3)), (ONE_GIB, EIGHT_GIB, ONE_GIB), strict=True))
    harm = partial(rewrite, loss.regions.west, DAMAGE[damage])
    await loss.lose("x=lost", "y=away", read_in_west=["billing"], meanwhile=harm)

    tables = (await loss.come_back(stranded="replay")).proof.tables

    is_equal = damage == "none"
    assert (tables.equal if is_equal else tables.different) == ["t/0"]
    assert await loss.verdict() == ("ready" if is_equal else "at risk")
    result = await verify(loss.regions)
    assert (result["ok"], result["table_keys"]) == (is_equal, 6 * is_equal)


@pytest.mark.long_except("linked-5", "translated-0")
@pytest.mark.parametrize("lost", [0, 5])
async def test_a_group_does_not_skip_records_of_other_keys(loss, lost):
    await begin(loss, [(windowed(number), b"%d" % number) for number in range(10)])
    rewrite(loss.regions.west, lambda records: records[lost:])

    report = await loss.post("west", "/mirror/failover", {"group": "billing"})

    assert report["moved"] == (not lost)
    assert ("5 records would be skipped" in json.dumps(report)) == bool(lost)


@pytest.mark.long_except("True-translated")
@pytest.mark.parametrize("loss", ["translated"], indirect=True)
@pytest.mark.parametrize("is_registry_down", [False, True])
async def test_a_group_returns_to_the_region_that_does_not_translate(
    loss, is_registry_down, monkeypatch
):
    async def refuse(*_, **__):
        raise SchemaRegistryError("no answer")

    await begin(loss, [(windowed(1), framed("east"))])
    assert loss.regions.west.records("t")[0].value == framed("west")
    if is_registry_down:
        monkeypatch.setattr(OneSchema, "_ask", refuse)

    for region in ("west", "east"):
        report = await loss.post(region, "/mirror/failover", {"group": "billing"})
        assert (report["moved"], report["exact"]) == (True, True), report
        await pause_s(10)


@pytest.mark.long
@pytest.mark.parametrize(("copied", "state"), [([0, 1, 2, 3], "up"), ([0, 3], "stopped")])
async def test_a_takeover_stops_at_keys_that_are_missing(regions, copied, state):
    regions.east.set_settings("t", COMPACTED)
    left_by_mirrormaker(regions, "", "", 1)
    regions.west.set_settings(COPY[0], COMPACTED)
    for number in range(4):
        record = NewRecord(windowed(number), b"%d" % number, (), 1)
        regions.east.append("t", 0, record)
        if number in copied:
            regions.west.append(*COPY, record)

    assert (await regions.mirror(""))["state"] == state
