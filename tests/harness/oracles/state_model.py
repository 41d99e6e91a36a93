"""What all regions have to hold, from the state topics alone.

Changes and amendments are folded by the replay of `merging.py`. Only chained patches are resolved
here, as docs/reference/topics.md says: each is a whole document, its base with fields laid over it.
"""

import json
from collections.abc import Iterator, Mapping, Sequence
from typing import Any

from tests.harness.oracles.history import Change, Entities, StateRecord
from tests.harness.oracles.json_document import split
from tests.harness.oracles.merging import Step, Write, amendment, replay

_Bases = dict[tuple[str, str], tuple[int | None, str | None]]
"""Stamp and text of the last whole document, by producer and entity."""


def expected_entities(logs: Mapping[str, Sequence[StateRecord]]) -> Entities:
    """Return what every region has to serve when all logs are known everywhere."""
    texts = {entity: text.partition(" ") for entity, text in replay(_writes(logs)).items()}
    return {entity: (kind, text) for entity, (kind, _, text) in texts.items() if text != "null"}


def canonical(document: Any) -> str:
    """Write JSON so that equal text means equal value."""
    return json.dumps(document, sort_keys=True)


def _writes(logs: Mapping[str, Sequence[StateRecord]]) -> Iterator[Write]:
    for region, records in logs.items():
        bases: _Bases = {}
        for record in records:
            if record.amendment is not None:
                yield amendment(record.amendment, region, record.offset)
            for index, change in enumerate(record.changes):
                whole = _unchained(change, bases)
                if whole is not None:
                    yield _write((change.stamp, region, record.offset, index), whole)


def _unchained(change: Change, bases: _Bases) -> Change | None:
    """Return what a change means without its base; None when it has none: it counts for nothing."""
    if change.operation == "patch":
        return change
    key = (change.producer, change.entity)
    if change.operation != "chained":
        bases[key] = (change.base_stamp, change.document)
        return change
    stamp, text = bases.get(key, (None, None))
    if text is None or stamp != change.base_stamp:
        return None
    base = _write((0, "", 0, 0), change._replace(operation="put", document=text))
    patch = _write((1, "", 0, 0), change._replace(operation="patch"))
    whole = replay([base, patch])[change.entity].partition(" ")[2]
    bases[key] = (change.stamp, whole)
    return change._replace(operation="put", document=whole)


def _write(version: tuple[int, str, int, int], change: Change) -> Write:
    if change.operation == "patch":
        steps = tuple(
            Step("remove" if is_removed else "set", split(path), value)
            for path, is_removed, value in change.fields
        )
    else:
        steps = (Step(change.operation, (), json.loads(change.document or "null")),)
    return Write(*version, change.entity, change.entity_type, steps, {})
