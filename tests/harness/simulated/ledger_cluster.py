"""A region's Kafka that tells the ledger what nodes append to the state topic."""

from connectors.memory import MemoryCluster
from schemas.registry import decode_event
from streams import topics
from tests.harness.oracles.merging import Write, amendment
from tests.harness.oracles.state import Entry


class LedgerCluster(MemoryCluster):
    """Services use `produce`, and tell the ledger themselves."""

    def __init__(self, region, ledger, wall_ms):
        super().__init__(wall_ms)
        self._region, self._ledger = region, ledger

    def produce(self, partition, record, *, is_aborted):
        return super().append(topics.STATE, partition, record, is_aborted=is_aborted)

    def append(self, topic, partition, record, *, is_aborted=False):
        offset = super().append(topic, partition, record, is_aborted=is_aborted)
        if topic == topics.STATE and not is_aborted:
            entry = Entry(offset, time_ms=self.last_time_ms)
            kind, event = decode_event(record.value)
            if kind == "RulesSwitch":
                self._ledger.switched.add((self._region, partition))
            elif kind == "Amendment":
                entry.writes.append(amendment(event, self._region, offset))
                if undo := dict(record.headers).get("dwcp-undo"):
                    refused = int(dict(record.headers)["dwcp-reviewed-end"])
                    index = int(undo.partition(b".")[0].partition(b" ")[0])
                    self._ledger.undone[self._region, partition].add((refused, index))
            elif kind == "StateChange":  # a correction, of which only the type shows
                version = (event["hybrid_timestamp"], self._region, offset, 0)
                entry.writes.append(
                    Write(*version, event["entity_id"], event["entity_type"], (), {})
                )
            self._ledger.add(self._region, partition, entry)
        return offset
