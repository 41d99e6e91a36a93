"""Finds the changes that an idempotency key has stored already, and labels the others. Pure.

A key stands for one set of changes of each entity: those of the first request that stored any.
One transaction appends them all. A later request may repeat any of them, in any order, beside
changes of other entities.

A record is named after its ordinal, and the first entity of its partition in the request.
"""

import json
from collections import defaultdict, deque
from collections.abc import Iterator, Mapping
from typing import Final, NamedTuple

from connectors.log import Headers
from schemas.errors import IdempotencyKeyReusedError
from schemas.written_changes import Written
from streams.state.snapshots.change_ids import ChangeId, ChangeIds, RequestId, key_hash
from streams.state.snapshots.receipts import Receipt, Receipts, headers_of
from streams.state.writes.requests import Change

_RECORD_CHARS: Final = 64 << 10  # of changes as JSON; a larger one has a record of its own


class Original(NamedTuple):
    """Where an earlier attempt has stored a change."""

    receipt: Receipt
    change_index: int


class RecordPlan(NamedTuple):
    """The changes of one record, by their indexes in the request."""

    indexes: list[int]
    headers: Headers = ()


class KeyedChanges:
    """One partition's changes of a request with a key, by their indexes in the request."""

    def __init__(self, key: str, changes: Mapping[int, Change]) -> None:
        self._key = key
        self._key_hash = key_hash(key)
        self._changes = changes
        self._ids = {index: self._record_id(index, 0, [index]) for index in changes}

    def may_be_unapplied(self, receipts: Receipts) -> bool:
        """Tell whether an earlier attempt may be in the log, but has no receipt yet."""
        return receipts.expects(self._key_hash, self._ids.values())

    def originals(self, receipts: Receipts) -> dict[int, Original]:
        """Return those that are stored already.

        Raises:
            IdempotencyKeyReusedError: The key has stored other changes of one of the entities.
        """
        if receipts.is_unused(self._key_hash, self._ids.values()):
            return {}
        originals = self._match_changes(receipts)
        return self._match_records(receipts) if originals is None else originals

    def records(self, originals: Mapping[int, Original]) -> list[RecordPlan]:
        """Divide the changes that are not stored yet into records."""
        indexes = [index for index in self._changes if index not in originals]
        if len(indexes) == 1:  # the record's id is that of its change
            return [RecordPlan(indexes, headers_of(self._ids[indexes[0]]))]
        plans = []
        for record_id, group in self._divide(indexes):
            ids = ChangeIds.of(self._key_hash, [self._ids[index].change_id for index in group])
            plans.append(RecordPlan(group, headers_of(record_id, ids)))
        return plans

    def _match_changes(self, receipts: Receipts) -> dict[int, Original] | None:
        """Pair each change with an equal stored one; None if an entity has only others."""
        stored: defaultdict[ChangeId, deque[Original]] = defaultdict(deque)
        one_of_each_entity = {one.change_id.entity: index for index, one in self._ids.items()}
        for index in one_of_each_entity.values():
            receipt = receipts.get(self._ids[index])
            if receipt is not None and receipt.changes is None:
                if receipts.get(self._record_id(index, 1, [])):  # nobody knows what that one holds
                    return None
                record_id = self._ids[index]._replace(content=receipt.content)
                stored[record_id.change_id].append(Original(receipt, 0))
        for receipt, ids in receipts.batches_of(self._key_hash):
            for change_index, change_id in ids.of_entities(one_of_each_entity.keys()):
                stored[change_id].append(Original(receipt, change_index))
        written_entities = {change_id.entity for change_id in stored}
        originals = {}
        for index, one in self._ids.items():
            if equal := stored.get(one.change_id):
                originals[index] = equal.popleft()
            elif one.change_id.entity in written_entities:
                return None
        return originals

    def _match_records(self, receipts: Receipts) -> dict[int, Original]:
        """A batch's receipt that lists no changes shows only whether it is repeated exactly."""
        originals = {}
        for record_id, group in self._divide(list(self._changes)):
            receipt = receipts.get(record_id)
            if receipt is None or receipt.content != record_id.content:
                raise IdempotencyKeyReusedError(
                    f"Idempotency-Key = {self._key!r}: it was used for other changes; repeat a "
                    "request unchanged, and give each new one a new key"
                )
            for change_index, index in enumerate(group):
                originals[index] = Original(receipt, change_index)
        return originals

    def _divide(self, indexes: list[int]) -> Iterator[tuple[RequestId, list[int]]]:
        groups: list[list[int]] = []
        room_chars = 0
        for index in indexes:
            if (size_chars := len(json.dumps(self._content(index)))) > room_chars:
                groups.append([])
                room_chars = _RECORD_CHARS
            groups[-1].append(index)
            room_chars -= size_chars
        for ordinal, group in enumerate(groups):
            yield self._record_id(indexes[0], ordinal, group), group

    def _record_id(self, first_index: int, ordinal: int, group: list[int]) -> RequestId:
        name = [self._changes[first_index].entity_id, ordinal]
        return RequestId.of(self._key, name, [self._content(index) for index in group])

    def _content(self, index: int) -> Written:
        return {**self._changes[index].written, "token": ""}  # a token grows between attempts
