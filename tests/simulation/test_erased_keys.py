"""An erasure destroys just the stale encryption keys, wherever a rewrap has copied them."""

import asyncio
import contextlib
from types import SimpleNamespace
from unittest.mock import AsyncMock, patch

import pytest

from connectors.ciphertext.jwe import Key, key_id
from connectors.encryption import KEYS_TOPIC, Encryption
from connectors.log import NewRecord, TopicSpec
from connectors.memory import MemoryLog
from connectors.regions import claim_region
from schemas.access_errors import KafkaAccessError
from streams.erasure.entries import Entry, Request
from streams.erasure.io.encryption_keys import KeySweeper
from streams.erasure.io.ledger import Ledger
from streams.erasure.subjects import Fingerprint
from streams.settings_topic import SettingsView
from tests.harness.memory_region import new_cluster

ANN = "patients/17"
NAMES = frozenset({"early", "late"})
MASTERS = [Key("m", bytes(32))]
REQUEST = Request(id="1" * 32, subject=Fingerprint.of(ANN, "2" * 32), region="early", made_ms=0)


class KeySite:
    def __init__(self, name):
        self.name, self.cluster, self.evicted = name, new_cluster(1), frozenset()
        self.log = MemoryLog(self.cluster)
        self.ledger = Ledger(name, SettingsView(self.log))

    def open(self):
        return Encryption(self.log, lambda: MASTERS, ["patients"])

    async def encrypt(self):
        await asyncio.sleep(0.01)
        async with self.open() as encryption:
            return await encryption.encrypt(ANN, b"Ann")

    async def can_read(self, *texts):
        async with self.open() as encryption:
            return [encryption.decrypt(ANN, text) is not None for text in texts]

    async def rewrap(self):
        """Every release stores the same records."""
        async with self.open() as encryption:
            await encryption.rewrap()

    async def mirror(self, source):
        copy = f"{source.name}.{KEYS_TOPIC}"
        await self.log.create_topics([TopicSpec(copy, 1)])
        records = source.cluster.read_uncommitted((KEYS_TOPIC, 0))
        await self.log.append(copy, 0, [NewRecord(r.key, r.value) for r in records])

    async def sweep(self, *others, has_master_key=True):
        await asyncio.sleep(0.01)
        heard = (e.to_shared_json() for other in others for e in other.ledger.entries.values())
        await self.ledger.save([Entry(request=REQUEST), *map(Entry.from_shared_json, heard)])
        regions = SimpleNamespace(
            own=self.name, evicted=lambda: self.evicted, counted=lambda: NAMES - self.evicted
        )
        async with self.open() if has_master_key else contextlib.nullcontext() as encryption:
            sweeper = KeySweeper(self.log, encryption, self.ledger, regions)
            await sweeper.sweep(list(self.ledger.entries.values()), [])


@pytest.fixture
async def sites():
    sites = [KeySite(name) for name in sorted(NAMES)]
    for site in sites:
        await claim_region(site.log, site.name)
    return sites


async def test_a_key_s_id_ends_as_the_go_client_s_do():
    site = KeySite("eu-west")
    await claim_region(site.log, site.name)
    assert key_id(await site.encrypt())[16:] == "50121d09"


async def finish(sites):
    early, late = sites
    for site, other in 2 * [(late, early), (early, late)]:
        await site.sweep(other)
        await site.mirror(other)


@pytest.mark.parametrize("is_rewrapped", [False, True])
async def test_a_late_region_s_key_encrypts_nothing_elsewhere(sites, is_rewrapped):
    early, late = sites
    await early.sweep()
    stale = await late.encrypt()
    await early.mirror(late)
    if is_rewrapped:
        await early.rewrap()
    fresh = await early.encrypt()

    await finish(sites)

    for site in sites:
        assert await site.can_read(stale, fresh) == [False, True]


@pytest.mark.parametrize("is_evicted", [False, True])
async def test_a_rewrap_in_a_late_region_does_not_make_a_fresh_key_stale(sites, is_evicted):
    early, late = sites
    await early.sweep()
    stale, fresh = await late.encrypt(), await early.encrypt()
    await late.mirror(early)
    await late.rewrap()
    await early.mirror(late)

    if is_evicted:
        early.evicted = frozenset({"late"})
        await early.sweep()
    else:
        await finish(sites)

    assert await early.can_read(stale, fresh) == [False, True]


async def test_a_rewrap_behind_the_cut_does_not_make_a_stale_key_fresh(sites):
    site, _ = sites
    stale = await site.encrypt()
    await site.sweep(has_master_key=False)
    await site.rewrap()
    site.cluster.compact((KEYS_TOPIC, 0))

    await site.sweep()

    assert await site.can_read(stale) == [False]


async def test_a_key_that_its_maker_has_lost_goes_from_the_region_that_stored_it_again(sites):
    early, late = sites
    stale = await late.encrypt()
    await early.mirror(late)
    late.cluster.recreate(KEYS_TOPIC)
    await early.rewrap()
    await late.mirror(early)

    await finish(sites)

    for site in sites:
        assert await site.can_read(stale) == [False]


async def test_a_service_that_may_not_read_its_region_s_name_loses_only_its_stale_key(sites):
    site, _ = sites
    denied = patch("connectors.encryption.region_of", AsyncMock(side_effect=KafkaAccessError("")))
    with denied:
        stale = await site.encrypt()
    await site.sweep()
    with denied:
        fresh = await site.encrypt()
    await finish(sites)

    assert await site.can_read(stale, fresh) == [False, True]
