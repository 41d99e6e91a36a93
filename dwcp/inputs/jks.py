"""Reads Java's JKS key stores. Pure.

`cryptography` reads PKCS12 but not JKS, and pyjks has had no release since 2020.
"""

import hashlib
import hmac
import io
from typing import Final, NamedTuple

MAGIC: Final = b"\xfe\xed\xfe\xed"

_VERSION: Final = 2
_KEY_ENTRY: Final = 1
_DIGEST_BYTES: Final = 20
_DIGEST_PHRASE: Final = b"Mighty Aphrodite"  # part of the format
_LONG_LENGTH: Final = 0x80


class JksEntry(NamedTuple):
    """A trusted certificate, or a protected key with its chain. Certificates are DER."""

    certificates: list[bytes]
    protected_key: bytes | None


def jks_entries(content: bytes, password: str | None) -> list[JksEntry]:
    """Return a store's entries; raises ValueError. As in Java, no password means no check."""
    body, digest = content[:-_DIGEST_BYTES], content[-_DIGEST_BYTES:]
    if password is not None and not hmac.compare_digest(
        digest, _digest(password, _DIGEST_PHRASE + body)
    ):
        raise ValueError("the store's password is wrong, or the file is damaged")
    stream = io.BytesIO(body[len(MAGIC) :])
    if _number(stream, 4) != _VERSION:
        raise ValueError("only version 2 of JKS is read")
    entries = []
    for _ in range(_number(stream, 4)):
        is_key = _number(stream, 4) == _KEY_ENTRY
        _take(stream, _number(stream, 2) + 8)  # alias and creation time
        key = _take(stream, _number(stream, 4)) if is_key else None
        certificates = []
        for _ in range(_number(stream, 4) if is_key else 1):
            _take(stream, _number(stream, 2))  # "X.509"
            certificates.append(_take(stream, _number(stream, 4)))
        entries.append(JksEntry(certificates, key))
    return entries


def unprotected_key(protected_key: bytes, password: str) -> bytes:
    """Return a key as PKCS #8 DER; raises ValueError."""
    info = io.BytesIO(_der_value(io.BytesIO(protected_key)))
    _der_value(info)  # the algorithm: JKS has only one
    sealed = _der_value(info)
    block, encrypted = sealed[:_DIGEST_BYTES], sealed[_DIGEST_BYTES:-_DIGEST_BYTES]
    mask = bytearray()
    while len(mask) < len(encrypted):
        block = _digest(password, block)
        mask += block
    key = bytes(left ^ right for left, right in zip(encrypted, mask, strict=False))
    if not hmac.compare_digest(_digest(password, key), sealed[-_DIGEST_BYTES:]):
        raise ValueError("the key's password is wrong: set key_password")
    return key


def _digest(password: str, data: bytes) -> bytes:
    return hashlib.sha1(password.encode("utf-16-be") + data).digest()  # noqa: S324 - JKS's choice


def _der_value(stream: io.BytesIO) -> bytes:
    _, length = _take(stream, 2)
    return _take(stream, length if length < _LONG_LENGTH else _number(stream, length & 0x07))


def _number(stream: io.BytesIO, size: int) -> int:
    return int.from_bytes(_take(stream, size))


def _take(stream: io.BytesIO, size: int) -> bytes:
    if len(data := stream.read(size)) < size:
        raise ValueError("the file is truncated")
    return data
