"""JSON Web Encryption (RFC 7516), compact: `dir` with A256GCM, compressed by DEFLATE first.

Any JOSE library reads and writes it. The header's `kid` names the key, and is authenticated.
"""

import base64
import binascii
import json
import os
import zlib
from typing import Final

from cryptography.exceptions import InvalidTag
from cryptography.hazmat.primitives.ciphers.aead import AESGCM

from schemas.errors import DecryptionError

START: Final = "eyJhbGciOiJkaXIi"  # of every such text: {"alg":"dir"
TAG_BYTES: Final = 16
IV_BYTES: Final = 12
PLAIN_BYTES_MAX: Final = 32 << 20
_PARTS: Final = 5


class Key:
    """An AES-256 key and its name."""

    def __init__(self, kid: str, secret: bytes) -> None:
        self.kid = kid
        self.secret = secret
        self._cipher = AESGCM(secret)
        header = {"alg": "dir", "enc": "A256GCM", "zip": "DEF", "kid": kid}
        self._header = _encode(json.dumps(header, separators=(",", ":")).encode())

    def encrypt(self, data: bytes) -> str:
        """Compress and encrypt."""
        deflate = zlib.compressobj(wbits=-zlib.MAX_WBITS)
        packed = deflate.compress(data) + deflate.flush()
        iv = os.urandom(IV_BYTES)
        sealed = self._cipher.encrypt(iv, packed, self._header)
        parts = (iv, sealed[:-TAG_BYTES], sealed[-TAG_BYTES:])
        return b".".join((self._header, b"", *map(_encode, parts))).decode()

    def decrypt(self, text: str) -> bytes:
        """Return what was encrypted.

        Raises:
            DecryptionError: It was changed, or is of another key.
        """
        try:
            header, _, iv, sealed, tag = text.encode().split(b".")
            packed = self._cipher.decrypt(_decode(iv), _decode(sealed) + _decode(tag), header)
            if "zip" not in json.loads(_decode(header)):
                return packed
            return zlib.decompressobj(-zlib.MAX_WBITS).decompress(packed, PLAIN_BYTES_MAX)
        except (ValueError, InvalidTag, zlib.error) as error:
            raise DecryptionError(
                f"{self.kid}: decryption failed; the data is damaged or the key is wrong"
            ) from error


def key_id(text: str) -> str:
    """Return the name of the key that a text is encrypted by; empty if it is no such text."""
    if not text.startswith(START) or text.count(".") != _PARTS - 1:
        return ""
    try:
        return str(json.loads(_decode(text.partition(".")[0].encode()))["kid"])
    except (ValueError, KeyError, binascii.Error):
        return ""


def _encode(data: bytes) -> bytes:
    return base64.urlsafe_b64encode(data).rstrip(b"=")


def _decode(text: bytes) -> bytes:
    return base64.urlsafe_b64decode(text + b"=" * (-len(text) % 4))
