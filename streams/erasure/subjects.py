"""Recognises a subject without knowing its id. Pure.

Requests share a salt. So one hash of an entity's id finds its requests, however many there are.
"""

import hashlib
from collections.abc import Collection
from typing import Annotated, Final, NamedTuple, Self

from pydantic import StringConstraints

from connectors.encryption import hashed_subject, subject_of

SALT_BYTES: Final = 16

Hex = Annotated[str, StringConstraints(pattern=r"^[0-9a-f]{32}$")]


class Fingerprint(NamedTuple):
    """A subject's hash, keyed with a salt. Whoever has both can test a guess of the id."""

    salt: Hex
    digest: Hex

    @classmethod
    def of(cls, subject: str, salt: str) -> Self:
        """Return the fingerprint of a subject."""
        return cls(salt, _digest(salt, hashed_subject(subject)))

    def is_of(self, subject: str) -> bool:
        """Tell whether it is this subject's."""
        return self.is_of_hash(hashed_subject(subject))

    def is_of_hash(self, subject_hash: str) -> bool:
        """Likewise for a subject as its encryption keys name it."""
        return self.digest == _digest(self.salt, subject_hash)


class SubjectIndex:
    """Finds requests by entity. The cost grows with their salts, which requests therefore share.

    Attributes:
        added_count: The requests that it has ever taken.
    """

    def __init__(self) -> None:
        self.added_count = 0
        self._numbers: dict[str, int] = {}
        self._by_salt: dict[str, dict[str, set[str]]] = {}  # request ids by digest

    @property
    def salts(self) -> Collection[str]:
        """Those in use."""
        return self._by_salt.keys()

    def add(self, fingerprint: Fingerprint, request_id: str) -> None:
        """Take a request."""
        self.added_count += 1
        self._numbers[request_id] = self.added_count
        by_digest = self._by_salt.setdefault(fingerprint.salt, {})
        by_digest.setdefault(fingerprint.digest, set()).add(request_id)

    def remove(self, fingerprint: Fingerprint, request_id: str) -> None:
        """Drop a request that was added."""
        del self._numbers[request_id]
        by_digest = self._by_salt[fingerprint.salt]
        by_digest[fingerprint.digest].remove(request_id)
        if not by_digest[fingerprint.digest]:
            del by_digest[fingerprint.digest]
        if not by_digest:
            del self._by_salt[fingerprint.salt]

    def number_of(self, request_id: str) -> int:
        """Return `added_count` as it was after a request; 0 for an unknown one."""
        return self._numbers.get(request_id, 0)

    def of_entity(self, entity_id: str) -> list[str]:
        """Return the requests for the subject of an entity or key."""
        if "/" not in entity_id:
            return []
        return self.of_hash(hashed_subject(subject_of(entity_id)))

    def of_hash(self, subject_hash: str) -> list[str]:
        """Return the requests for a subject, as its encryption keys name it."""
        request_ids: list[str] = []
        for salt, by_digest in self._by_salt.items():
            request_ids += by_digest.get(_digest(salt, subject_hash), ())
        return request_ids


def _digest(salt: str, subject_hash: str) -> str:
    return hashlib.blake2b(subject_hash.encode(), key=salt.encode(), digest_size=16).hexdigest()
