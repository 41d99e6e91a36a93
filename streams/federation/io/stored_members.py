"""Reads from a region's Kafka which other regions there are, for commands that ask no node."""

from collections.abc import Iterable

from connectors.log import Log
from streams import topics
from streams.federation.directory import RegionEntry
from streams.federation.io.directory_store import DirectoryStore, read_published
from streams.federation.peers import Peers
from streams.federation.standings import Evidence, Standing, standings
from streams.settings_keys import SettingPrefix
from streams.settings_topic import SettingsView


async def sharing_regions(log_: Log, region: str, origins: Iterable[str]) -> list[str]:
    """Return the other regions that may hold a region's changes; raises `LogError`.

    Those that are down or have left count, and evicted ones do not. None counts while the region
    keeps its state to itself.

    Args:
        log_: The region's Kafka.
        region: Its name.
        origins: Regions whose changes it holds. They count even if `dwcp.settings` was lost.
    """
    existing, view = await log_.list_topics(), SettingsView(log_)
    store, commands = DirectoryStore(region, view), view.table(SettingPrefix.PEER)
    if topics.SETTINGS in existing:
        await store.load()
    if topics.REGION in existing and (published := await read_published(region, log_)):
        store.merge(published)
    own = store.directory.entries.get(region, RegionEntry())
    if not own.is_replicated:
        return []
    peers = Peers(region, dict.fromkeys(own.neighbours, ()))
    for name, setting in commands.items():
        peers.learn(name, setting)
    known = standings(region, peers, store.directory, Evidence())
    evicted = {name for name, standing in known.items() if standing is Standing.EVICTED}
    return sorted({*known, *own.left, *origins} - {region, *evicted, *own.evicted})
