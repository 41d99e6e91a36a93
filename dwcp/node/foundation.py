"""Builds what a node has before its modules: the settings, the restrictions and the membership."""

import socket
from collections.abc import Collection
from dataclasses import asdict

from connectors.kafka.log import KafkaLog
from connectors.supervisor import Fail
from dwcp.config.region import RegionConfig
from dwcp.node.module import Json, Node
from dwcp.node.modules import is_mirror_only
from dwcp.node.row_rules import RowRules
from streams.federation.io.directory_store import DirectoryStore
from streams.federation.io.levels import Levels
from streams.federation.io.membership import ForwardingTrust, Membership
from streams.federation.peers import Peers
from streams.security.announcements import Announcement
from streams.security.copy_notices import CopyNotices
from streams.security.gate import Restrictions
from streams.security.io.region_restrictions import RegionRestrictions
from streams.security.kafka_access import group_of
from streams.settings_topic import SettingsView


def build_foundation(config: RegionConfig, client: Json, log_: KafkaLog, fail: Fail) -> Node:
    """Return what all modules share. Each part takes those above it as arguments."""
    has_links = not is_mirror_only(config)
    settings = SettingsView(log_)
    peers = Peers(config.region, config.peer_addresses, has_links=config.link.enabled)
    store = DirectoryStore(config.region, settings, has_links=has_links)
    row_rules = RowRules(settings, peers, store.directory)

    def derive(announced: Restrictions, notices: CopyNotices) -> Restrictions:
        if not has_links:  # it holds no state, and has no link to send any on
            return announced
        # A region without the master key names no key-space, but its writes reach the others.
        elsewhere = membership.encrypted_elsewhere() if announced.is_replicated else ()
        return row_rules.added_to(announced.strictest(Restrictions(clear_text=elsewhere)), notices)

    def encrypted() -> Collection[str]:
        return restrictions.announced.clear_text

    restrictions = RegionRestrictions(_announcement(config), settings, row_rules.marks, derive)
    trust = ForwardingTrust(config.fallback.relays, config.gossip.enabled)
    membership = Membership(
        peers, store, restrictions.residency, restrictions.lease, trust, encrypted
    )
    membership.listeners.append(restrictions.bind)
    levels = Levels(log_, membership)
    return Node(config, client, log_, settings, restrictions, row_rules, membership, levels, fail)


def _announcement(config: RegionConfig) -> Announcement:
    return Announcement(
        node=config.node_name,
        group=config.group.id or group_of(config.region),
        host=socket.gethostname(),
        url=config.web_url,
        **asdict(config.restrictions),
    )
