"""The regions of the federation, as one node knows them.

A node builds its `Membership` before its modules. Whatever guards data takes it as a required
argument, so no guard can be left without the rules or the lease.
"""

from collections.abc import Callable, Collection, Mapping
from collections.abc import Set as AbstractSet
from dataclasses import dataclass, replace

from streams.federation.departures import Departures, departures
from streams.federation.directory import REGIONS_MAX, RegionEntry, Update
from streams.federation.gaps import Gaps
from streams.federation.io.directory_store import DirectoryStore
from streams.federation.peers import Peers
from streams.federation.standings import PRESENT, Evidence, Standing, standings, unanswered
from streams.links.io.tunnels import Tunnels
from streams.security import gate
from streams.security.gate import Content, State, Target
from streams.security.io.lease import Lease
from streams.security.residency import Residency


@dataclass(frozen=True, slots=True)
class ForwardingTrust:
    """The neighbours that may speak for other regions, and forward their changes. By default none.

    Attributes:
        relays: These may.
        is_gossip_enabled: Every peer may.
    """

    relays: Collection[str] = ()
    is_gossip_enabled: bool = False


class Membership:
    """Knows the regions, the standing of each, and their residency rules.

    It has three sources. The configuration and commands name our `peers`. Each region describes
    itself in the `directory`, which links pass on. And sessions show who is there now.

    For example, A links with B, and B with C. A learns of C from B's entry, so C is `ACTIVE` in A
    although it is no peer, and C's rules bind what A holds of C. If B evicts C, no configured link
    leads there any more, and C becomes `EVICTED` in A too.

    Args:
        peers: The regions that ours links with.
        store: Keeps the directory in `dwcp.settings`.
        residency: Our own region's rules.
        lease: Keeps `residency` recent enough to send by.
        trust: Who may speak for others.
        encrypted: Returns the key-spaces that the files of our region's nodes encrypt.

    Attributes:
        standings: Of all other regions that count; changed in place.
        unanswered: The peers that have never answered. Tentative ones have no standing till then.
        callers: The region of each inbound session, which adds and removes itself.
        tunnels: Conversations with other regions, also through neighbours.
        listeners: Called after news that should not wait for the next `refresh`.
    """

    def __init__(
        self,
        peers: Peers,
        store: DirectoryStore,
        residency: Residency,
        lease: Lease,
        trust: ForwardingTrust,
        encrypted: Callable[[], Collection[str]],
    ) -> None:
        self.region = peers.region
        self.peers = peers
        self.store = store
        self.directory = store.directory
        self.residency = residency
        self.lease = lease
        self.trust = trust
        self.standings: dict[str, Standing] = {}
        self.unanswered: frozenset[str] = frozenset()
        self.callers: list[str] = []
        self.tunnels = Tunnels(self.region, self.trusts, self.path_to)
        self.listeners: list[Callable[[], None]] = []
        self._encrypted = encrypted
        self._evidence = Evidence()
        self._log_paths: Mapping[tuple[str, int], tuple[str, ...]] = {}
        self._link_levels: dict[str, int] = {}  # of each peer's latest session
        self._hearsay: dict[str, Update] = {}  # of regions without an entry, from the untrusted
        self._residencies: dict[str, tuple[RegionEntry, Residency]] = {}
        # What our entry says of all our nodes. While one is None, the stored entry's value stays.
        self._merge_rules: int | None = None
        self._level: int | None = None
        self._has_keys = False
        store.listeners.append(self._on_news)

    # Who the regions are

    @property
    def uncounted(self) -> frozenset[str]:
        """The tentative peers that do not count yet."""
        return self.unanswered - self.standings.keys()

    def with_standing(self, *wanted: Standing) -> list[str]:
        """Return the other regions that have one of some standings, sorted."""
        return [name for name, standing in self.standings.items() if standing in wanted]

    def evicted(self) -> list[str]:
        """Return the regions that we, or all of their neighbours, have evicted."""
        return self.with_standing(Standing.EVICTED)

    def others(self) -> list[str]:
        """Return the other regions that count and are not evicted."""
        return self.with_standing(*PRESENT, Standing.LEFT)

    def declared_standings(self) -> dict[str, Standing]:
        """Return the standings that commands and the directory give.

        In `standings`, an evicted region stays active while a neighbour has more of its log.
        """
        return standings(self.region, self.peers, self.directory, Evidence(met=self._evidence.met))

    def departures(self) -> Departures:
        """Return the regions that a command or the configuration keeps from linking with ours."""
        return departures(self.peers, self.standings)

    def levels(self) -> dict[str, int]:
        """Return the release levels of the regions that count, present or not."""
        levels = {}
        for name in self.others():
            announced = self.directory.entries.get(name, RegionEntry()).level
            # After a rollback, 0.8.0 leaves a higher level in an entry that it need not change.
            levels[name] = min(announced, self._link_levels.get(name, announced))
        return levels

    # How they are reached

    def trusts(self, neighbour: str) -> bool:
        """Tell whether a neighbour may forward. Only our own configuration decides that."""
        is_peer = self.trust.is_gossip_enabled and neighbour in self.peers.linked
        return is_peer or neighbour in self.trust.relays

    def has_session(self, region: str) -> bool:
        """Tell whether a link from a region is open."""
        return region in self.callers

    def path_to(self, region: str, partition: int | None = None) -> tuple[str, ...]:
        """Return the hops to a region: the way its log comes, else the directory's shortest."""
        for (origin, number), path in self._log_paths.items():
            if origin == region and partition in (None, number) and path:
                return tuple(reversed(path[:-1]))
        return self.directory.paths_from(self.region, self.peers.left).get(region, ())

    def distant_regions(self) -> list[str]:
        """Return the regions that are reached only through a trusted neighbour at present."""
        unlinked = [name for name in self.with_standing(*PRESENT) if not self.has_session(name)]
        paths = map(self.path_to, unlinked)
        return [hops[-1] for hops in paths if len(hops) > 1 and self.trusts(hops[0])]

    def behind(self, region: str, via: str) -> set[str]:
        """Return the regions that one reaches only through another."""
        paths_from = self.directory.paths_from
        return paths_from(region, frozenset()).keys() - paths_from(region, frozenset([via])).keys()

    # What their rules allow

    @property
    def is_replicated(self) -> bool:
        """Whether peers get this region's state at present."""
        return not self.residency.log_refusal(Target.EVERYWHERE)

    def residencies(self) -> dict[str, Residency | None]:
        """Return all other regions, each with its rules if it has announced them."""
        return {name: self._binding_rules(name) for name in self.standings}

    def restricted_key_spaces(self) -> frozenset[str]:
        """Return the key-spaces that a rule of any region names."""
        names = {*self.residency.key_spaces, *self.residency.clear_text}
        for entry in self.directory.entries.values():
            names.update(entry.key_spaces, entry.clear_text)
        return frozenset(names)

    def encrypted_elsewhere(self) -> frozenset[str]:
        """Return the key-spaces that the files of regions which share our state encrypt."""
        gone = {self.region, *self.with_standing(Standing.LEFT, Standing.EVICTED)}
        entries = self.directory.entries
        sharing = (entries[name] for name in entries.keys() - gone if entries[name].is_replicated)
        return frozenset(key_space for entry in sharing for key_space in entry.own_encrypted)

    def held_refusal(self, content: Content, target: str, writers: Collection[str] = ()) -> str:
        """Return why content that any region may have written must not go to one; empty if it may.

        The rules of all regions count. `state.replicated` covers every entity, so another region's
        counts only for `State.ANY`, or if that region is among the content's `writers`.
        """
        if refusal := gate.refusal(self.residency.restrictions, content, target):
            return str(refusal)
        for origin, rules in sorted(self.residencies().items()):
            if rules is None or origin == target:
                continue
            binding = replace(rules.restrictions, clear_text=())  # that has never come here
            if content is not State.ANY and origin not in writers:
                binding = replace(binding, is_replicated=True)
            if refusal := gate.refusal(binding, content, target):
                return f"{refusal} (a rule of {origin})"
        return ""

    # What sessions report

    def hear_entry(self, neighbour: str, update: Update) -> None:
        """Merge an entry of the directory that a neighbour has sent, if we believe it.

        An untrusted neighbour could forge C's entry, and so lift the rules of C's data here. It is
        believed only about itself, and about regions whose data cannot reach us.
        """
        region = update.region
        has_forwarders = self.trust.is_gossip_enabled or bool(self.trust.relays)
        may_hold_data = region in self.peers.known or has_forwarders
        is_believed = region == neighbour or self.trusts(neighbour) or not may_hold_data
        if is_believed and region != self.region:
            self.store.merge(update)
        elif region in self.peers.known and region not in self.directory.entries:
            self._hearsay[region] = max(update, self._hearsay.get(region, update))

    def note_answer(self, peer: str, level: int) -> None:
        """Let a peer count before a session of some level carries anything."""
        self._link_levels[peer] = level
        met = self._evidence.met
        if peer in self.peers.known and peer not in met:
            self._evidence = self._evidence._replace(met={*met, peer})
            self._on_news()

    def note_live_origins(self, live: AbstractSet[str]) -> None:
        """Learn whose logs a neighbour receives now, or has more of than we do."""
        seen = self._evidence.seen
        if len(seen) < REGIONS_MAX:
            seen = {*seen, *live}
        self._evidence = self._evidence._replace(live=live, seen=seen)
        self._update_standings()

    def note_log_paths(self, paths: Mapping[tuple[str, int], tuple[str, ...]]) -> None:
        """Learn how logs come here, by origin and partition. A path is empty, or ends with us."""
        self._log_paths = paths

    # What our region says about itself

    def declare_merge_rules(self, merge_rules: int) -> None:
        """Set `RegionEntry.merge_rules`, once the region's consumer group has agreed."""
        self._merge_rules = merge_rules
        self._on_news()

    def declare_level(self, level: int) -> None:
        """Set `RegionEntry.level`, likewise."""
        if level != self._level:
            self._level = level
            self._on_news()

    def declare_keys(self) -> None:
        """Set `RegionEntry.has_keys`, for good."""
        self._has_keys = True
        self._on_news()

    def announce(self) -> None:
        """Publish our entry now, if it has changed."""
        self.store.announce(self._own_entry())
        self._update_standings()

    def refresh(self) -> None:
        """Follow the commands that have changed the peers. Call it regularly."""
        self._update_standings()  # our entry names only the peers that count
        self.announce()
        self.tunnels.exclude(self.peers.left)
        for region in (self._hearsay.keys() & self.peers.evicted) - self.directory.entries.keys():
            self.store.merge(self._hearsay.pop(region))  # it will never tell us its rules itself

    def _on_news(self) -> None:
        self._update_standings()  # at once: no read may claim a bound that omits a new origin
        for listener in self.listeners:
            listener()

    def _update_standings(self) -> None:
        self.unanswered = unanswered(self.peers, self.directory, self._evidence)
        current = standings(self.region, self.peers, self.directory, self._evidence)
        if current != self.standings:
            self.standings.clear()
            self.standings.update(current)

    def _binding_rules(self, region: str) -> Residency | None:
        """A region's `state.replicated` binds us only if we hold state that it wrote earlier."""
        if (entry := self.directory.entries.get(region)) is None:
            return None
        if not entry.is_replicated and not self.store.gaps.get(region, Gaps()).has_left_writes:
            entry = entry.model_copy(update={"is_replicated": True})
        known = self._residencies.get(region)
        if known is None or known[0] != entry:  # a mirror asks for each of its topics
            known = self._residencies[region] = entry, entry.residency
        return known[1]

    def _own_entry(self) -> RegionEntry:
        peers, rules = self.peers, self._merge_rules
        stored = self.directory.entries.get(self.region, RegionEntry())
        return RegionEntry.model_validate(
            {
                "neighbours": sorted(peers.linked.keys() - self.uncounted),
                "dialling_in": sorted(peers.dialling_in - self.uncounted),
                "left": sorted((peers.left & peers.members) - self.uncounted),
                "evicted": sorted(peers.evicted),
                "is_replicated": self.is_replicated,
                "clear_text": sorted(self.residency.clear_text),
                "encrypted": sorted(self._encrypted()),
                "merge_rules": stored.merge_rules if rules is None else rules,
                "notes_reviews": True,
                "erases": True,
                "level": self._level or stored.level,
                "has_keys": self._has_keys or stored.has_keys,
                **self.residency.to_json(),
            }
        )
