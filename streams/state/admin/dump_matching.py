"""Decides what a region must write so that it holds what its dump holds. Pure.

A restored entity becomes a write of the restoring region. So it must be written only where it is
missing or differs, or counters would double, and only where residency allows its new way.
"""

import json
from collections.abc import Container, Mapping, Sequence
from typing import Any, Final

import xxhash

from connectors.ciphertext.encrypted_parts import token_of
from schemas.partitioning import key_space_of
from streams.security.residency import Residency
from streams.state.admin.backup import TypedField, shown_fields

DELETED: Final = 0
"""The digest of a deleted entity."""


def digest_of(
    entity_type: str, document: Any, fields: Sequence[TypedField], ttl_s: float | None
) -> int:
    """Hash what readers see, the lifetime, and which fields are counters, sets or concurrent."""
    if document is None:
        return DELETED
    merging = {field.path: field.type for field in shown_fields(fields)}
    shown = [entity_type, document, merging, float(ttl_s or 0)]
    text = json.dumps(shown, sort_keys=True, default=float)  # a dump's line may have a Decimal
    return xxhash.xxh3_128_intdigest(text.encode())


def has_ciphertext(value: Any) -> bool:
    """Tell whether a document has a part that the dumping node could not decrypt."""
    if isinstance(value, dict):
        return any(map(has_ciphertext, value.values()))
    return bool(token_of(value))


class WritePolicy:
    """What a region may restore.

    Args:
        region: The restoring region.
        residencies: The rules of all regions, its own too.
        encrypted: The key-spaces that the restoring command can encrypt.
    """

    def __init__(
        self, region: str, residencies: Mapping[str, Residency], encrypted: Container[str]
    ) -> None:
        self._encrypted = encrypted
        self._to_encrypt = residencies[region].clear_text
        self._leaks: dict[str, str] = {}
        for origin, rules in residencies.items():
            if origin == region:
                continue
            for target in sorted(residencies.keys() - {origin}):
                dumped = set(rules.kept_from(target)).difference(rules.kept_from(region))
                for space in dumped.difference(residencies[region].kept_from(target)):
                    self._leaks[space] = (
                        f"{origin} keeps {space} from {target}, but {region} would send it "
                        f"there: restore {origin} first, or give {region} the same "
                        "residency.key_spaces"
                    )

    def refusal(self, entity_id: str, document: Any, fields: Sequence[TypedField]) -> str:
        """Return why an entity must not be written; empty if it may."""
        space = key_space_of(entity_id)
        if has_ciphertext(document):
            return (
                "the dump has ciphertext, whose keys stay in the old federation: first restore a "
                "region whose dump comes from a node with the master key"
            )
        if document is not None and space in self._to_encrypt and space not in self._encrypted:
            return (
                f"{space} is encrypted, and this would write clear text: give --config the file of "
                "a node with the master key"
            )
        if fields and space in self._encrypted:
            return (
                f"{space} is encrypted, so it can have no counter, set or concurrent field: remove "
                "typed_fields from the line"
            )
        return self._leaks.get(space, "")
