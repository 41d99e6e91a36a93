"""What must always hold, and what must hold once the network is well again."""

from collections import Counter
from collections.abc import Iterable, Mapping
from typing import TYPE_CHECKING, Any

from connectors.log import LogRecord
from schemas.state_records import MARK
from streams import topics
from streams.state.crdt.partition import PartitionState
from streams.state.gossip.receiving.replica_writer import ReplicaWriter
from streams.state.records.previews import PREVIEW_OFFSET, reviewed_end_of
from tests.harness.oracles.merging import shown
from tests.harness.oracles.state import Entry, Ledger
from tests.harness.simulated.letters import LetterBox, origin_of
from tests.harness.simulated.logs import SlowLog
from tests.harness.simulated.violation import Violation
from tests.harness.simulated.watching import LinkChecker
from transport.session.inbound import InboundSession

if TYPE_CHECKING:
    from tests.harness.simulated.region import Node, Region

Place = tuple[str, int]  # (region or origin, partition)
Moment = tuple[int, frozenset[tuple[str, int]]]  # (partition, vector)


class Checker(LinkChecker):
    """Watches all regions of one schedule.

    Args:
        ledger: What was written.

    Attributes:
        letters: Dead letters by region.
    """

    def __init__(self, ledger: Ledger) -> None:
        super().__init__()
        self._ledger = ledger
        self._refusals_allowed = 0
        self.letters: dict[str, LetterBox] = {}
        self._regions: dict[str, Region] = {}
        self._best: dict[Place, dict[str, int]] = {}
        self._fingerprints: dict[Moment, int] = {}
        self._shown: dict[Moment, dict[str, str]] = {}
        self._replica_read: Counter[Place] = Counter()
        self._arrived: Counter[tuple[str, Place]] = Counter()  # records of an origin in a region
        self._repeated: Counter[SlowLog] = Counter()
        self._taken: Counter[tuple[str, Place]] = Counter()  # offsets that came as state

    def watch(self, region: "Region") -> None:
        """Begin to watch a region."""
        self._regions[region.name] = region
        self.letters[region.name] = LetterBox(region, self._ledger)

    # Links.

    def allow_refusal(self) -> None:
        """Learn of a reason to refuse a unit."""
        self._refusals_allowed += 1

    def on_refused(self, writer: ReplicaWriter, _: None, *why: object) -> None:
        """Only a fault makes a receiver refuse a unit."""
        self._refusals_allowed -= 1
        if self._refusals_allowed < 0:
            raise Violation("units decode and leave no hole", (writer.cursors, why))

    def on_answer(self, session: InboundSession, _: None, *told: Any) -> None:
        """What is acknowledged stands in our Kafka."""
        origin, peer = session.peer_region, session.identity.region
        cursors: Mapping[int, int] = told[-1]
        for partition, offset in cursors.items():
            missing = self._next_missing(peer, origin, partition)
            if missing is not None and missing.offset < offset:
                where = f"{peer} says {offset} of {origin}/{partition}"
                raise Violation("acknowledged is durable", f"{where}, lacks {missing.offset}")

    def on_replica_appended(self, region: "Region", partition: int) -> None:
        """Each record of an origin arrives in order, without a hole, as it was.

        It comes again only where the answer to its append was lost.
        """
        start = self._replica_read[region.name, partition]
        end = region.cluster.offsets(topics.REPLICA)[partition][1]
        part = region.cluster.read(topics.REPLICA, partition, start, end)
        self._replica_read[region.name, partition] = end
        for record in part.records:
            if record.offset in self._ledger.strays[region.name, partition]:
                continue
            origin, offset = origin_of(record)
            if offset == PREVIEW_OFFSET:
                continue
            if offset < self._taken[region.name, (origin, partition)]:
                continue  # it was on its way when state came that holds it
            missing = self._next_missing(region.name, origin, partition)
            if self._is_repeated(region, (origin, partition), offset):
                continue
            if missing is None or missing.offset != offset:
                found = f"{origin}/{partition}/{offset} came to {region.name}"
                expected = missing.offset if missing is not None else "nothing"
                raise Violation("records arrive in order", f"{found}, not {expected}")
            self._arrived[region.name, (origin, partition)] += 1
            cluster = self._regions[origin].cluster
            if offset < cluster.offsets(topics.STATE)[partition][0]:
                continue  # gone meanwhile
            (sent,) = cluster.read(topics.STATE, partition, offset, offset + 1).records
            _check_copy(sent, record)

    def _is_repeated(self, region: "Region", place: Place, offset: int) -> bool:
        arrived = self._arrived[region.name, place]
        if not arrived or offset > self._ledger.shipped[place][arrived - 1].offset:
            return False
        assert region.node is not None
        self._repeated[region.node.log] += 1
        return self._repeated[region.node.log] <= region.node.log.unanswered

    def on_state_taken(self, region: "Region", partition: int) -> None:
        """State came from a peer instead of records: go on behind them."""
        state = _state(region, partition)
        for origin, offset in (state.vector if state is not None else {}).items():
            place = (region.name, (origin, partition))
            entries = self._ledger.shipped[origin, partition]
            arrived = sum(entry.offset < offset for entry in entries)
            if origin != region.name and arrived > self._arrived[place]:
                self._arrived[place] = arrived
                self._taken[place] = offset
                self.letters[region.name].has_gaps = True

    def _next_missing(self, region: str, origin: str, partition: int) -> Entry | None:
        shipped = self._ledger.shipped[origin, partition]
        arrived = self._arrived[region, (origin, partition)]
        return shipped[arrived] if arrived < len(shipped) else None

    # State.

    def on_restored(self, region: "Region") -> None:
        """A node comes back with at least what it had."""
        for partition in range(self._ledger.partition_count):
            self.on_state_taken(region, partition)
            self.on_folded(region, partition)
            self.audit(region, partition)

    def on_folded(self, region: "Region", partition: int) -> None:
        """The vector never goes back; equal vectors mean equal state, whenever and wherever."""
        state = _state(region, partition)
        if state is None:
            return
        vector, best = state.vector, self._best.get((region.name, partition), {})
        if any(vector.get(origin, 0) < offset for origin, offset in best.items()):
            where = f"{region.name}/{partition}"
            raise Violation("the vector never goes back", f"{where}: {best} became {vector}")
        self._best[region.name, partition] = dict(vector)
        for origin, end in vector.items():
            if any(offset < end for offset in self._ledger.undecided[origin, partition]):
                where = f"{region.name}/{partition} is at {end} of {origin}"
                raise Violation("a record of a newer schema waits for an operator", where)
        if state.buckets_ahead:
            return
        moment = (partition, frozenset(vector.items()))
        if self._fingerprints.setdefault(moment, state.fingerprint) != state.fingerprint:
            raise Violation("equal vectors, equal fingerprints", f"{region.name} at {moment}")
        if sum(vector.values()) % 4 == 0:
            found = documents(state)
            if self._shown.setdefault(moment, found) != found:
                raise Violation("equal vectors, equal documents", f"{region.name} at {moment}")

    def audit(self, region: "Region", partition: int) -> None:
        """The fingerprint is the sum of the registers, and the documents are the oracle's."""
        state = _state(region, partition)
        if state is not None:
            audit_state(state, self._ledger)
        self.letters[region.name].check()

    @property
    def _final(self) -> dict[Place, dict[str, int]]:
        """The vectors that are due. Owners may amend after the services have stopped."""
        partitions = range(self._ledger.partition_count)
        places = [(name, p) for name in self._regions for p in partitions]
        return {place: self._ledger.vector(*place) for place in places}

    def is_converged(self) -> bool:
        """Tell whether every region has folded everything."""
        if any(node is None or not node.is_idle for node in self._nodes()):
            return False
        states = [
            (name, state)
            for name, region in self._members().items()
            if region.node is not None
            for state in region.node.manager.view.store.partitions.values()
        ]
        gone = [region for region in self._regions if region not in self._members()]
        rests = {
            (s.partition, origin, s.vector.get(origin, 0)) for _, s in states for origin in gone
        }
        are_equal = len(rests) == len(gone) * self._ledger.partition_count
        return are_equal and all(self._is_final(name, state) for name, state in states)

    def _is_final(self, name: str, state: PartitionState) -> bool:
        """Tell whether all has arrived; who took state may know of more than links carry."""
        final = self._final
        return all(
            offset <= state.vector.get(origin, 0) <= final[origin, state.partition][origin]
            for origin, offset in final[name, state.partition].items()
            if origin in self._members()
        )

    def _members(self) -> "dict[str, Region]":
        """Return the regions that are not gone for good."""
        return {n: region for n, region in self._regions.items() if n not in region.world.gone}

    def _nodes(self) -> "list[Node | None]":
        return [region.node for region in self._members().values()]

    def difference(self) -> str:
        """Say what the regions still lack."""
        lines = []
        for (name, partition), expected in self._final.items():
            if name not in self._members():
                continue
            node = self._regions[name].node
            if node is None or not node.is_up:
                lines.append(f"{name} is down")
            elif partition not in node.manager.active:
                lines.append(f"{name}/{partition} is not held")
            elif not self._is_final(name, state := node.manager.view.store.partitions[partition]):
                lines.append(f"{name}/{partition}: {state.vector}, not {expected}")
        return "; ".join(lines)

    def check_end(self) -> None:
        """After convergence: same documents as the oracle's, and no dead letter too many."""
        for region in self._members().values():
            self.letters[region.name].has_gaps |= bool(region.world.gone)
            self.on_restored(region)
            self.letters[region.name].check_end()


def _check_copy(sent: LogRecord, copy: LogRecord) -> None:
    if sent.value == MARK and not sent.headers:  # peers are told that it is no owner's
        sent = sent._replace(headers=(("dwcp-mark", b"t"),))
    elif reviewed_end_of(sent) is not None:  # of an owner's headers, only a mark's kind is sent
        sent = sent._replace(headers=tuple(h for h in sent.headers if h[0] == "dwcp-mark"))
    headers = tuple(h for h in copy.headers[:-3] if h[0] != "dwcp-origin-gap")
    if sent[1:4] != copy[1:4] or sent.headers != headers:
        raise Violation("records arrive as they were", f"{sent} became {copy}")


def audit_state(state: PartitionState, ledger: Ledger) -> None:
    """Check a partition against its own registers and against the oracle."""
    where = f"partition {state.partition} at {state.vector}"
    entities = list(state.entities.values())
    total = sum(e.hash + sum(map(e.fields.hash_of, e.fields)) for e in entities)
    if total % (1 << 64) != state.fingerprint:
        raise Violation("the fingerprint is the sum of the registers", where)
    if sum(e.is_visible for e in entities) != state.visible_count:
        raise Violation("visible entities are counted", where)
    for origin, heard_ms in state.heard_ms.items():
        late = ledger.oldest_ms(origin, state.partition, state.vector.get(origin, 0))
        if late < heard_ms:
            raise Violation("an answer is as fresh as it says", f"{where}: {origin} at {late}")
    for origin in ledger.regions:
        for entry in ledger.entries[origin, state.partition][-3:]:
            is_applied = entry.offset < state.vector.get(origin, 0)
            if (state.lacking({origin: entry.offset + 1}, (), 0) is None) != is_applied:
                token = f"{where}: {origin} at {entry.offset}"
                raise Violation("a read with its token sees a write", token)
    if not state.buckets_ahead:
        _audit_documents(state, ledger, where)


def _audit_documents(state: PartitionState, ledger: Ledger, where: str) -> None:
    expected, found = ledger.documents(state.partition, state.vector), documents(state)
    wrong = sorted(name for name in expected | found if expected.get(name) != found.get(name))
    if wrong:
        detail = [f"{name}: {found.get(name)} for {expected.get(name)}" for name in wrong]
        raise Violation("documents are the oracle's", f"{where}: {'; '.join(detail)}")
    for name in ledger.plain.keys() & state.entities.keys():
        read = shown("", state.read(name).materialise())
        if read != (plain := shown("", ledger.plain_document(name, state.vector))):
            detail = f"{where}: {name}:{read} for{plain}"
            raise Violation("one region's writes edit a plain JSON document", detail)


def documents(state: PartitionState) -> dict[str, str]:
    """Return what readers of a partition see, by entity, as text."""
    entities: Iterable[Any] = state.entities.values()
    return {e.entity_id: shown(e.entity_type, e.materialise()) for e in entities}


def _state(region: "Region", partition: int) -> PartitionState | None:
    """Return a partition as the region's node holds it, if it does."""
    assert region.node is not None
    return region.node.manager.view.store.partitions.get(partition)
