"""Tells clear text from what `connectors.encryption` writes, by its form alone. Pure."""

import json
import re
from collections.abc import Container, Iterable
from typing import Final

from connectors.ciphertext.encrypted_parts import parts_of, token_of
from connectors.ciphertext.jwe import START
from schemas.changes import StateChange
from schemas.errors import InvalidChangeError
from schemas.lifetimes import is_lifetime
from schemas.partitioning import key_space_of

GIVE_KEYS: Final = (
    "give the writer the master key and that key-space. A node takes them from `encryption` in its "
    "file, `dwcp produce` from such a file as --config, and a StateProducer from an Encryption"
)
PUT_AT_NODE: Final = "write it over HTTP, at a node with the master key"
_JWE: Final = re.compile(START + r"[\w-]+\.\.[\w-]{16}\.[\w-]*\.[\w-]{22}", re.ASCII)


def is_ciphertext(value: object) -> bool:
    """Tell whether a field's value is a JSON Web Encryption."""
    return isinstance(value, str) and _JWE.fullmatch(value) is not None


def is_clear_document(text: str | None) -> bool:
    """Tell whether a document holds anything but ciphertext."""
    if text is None:
        return False
    try:
        members = json.loads(text, object_pairs_hook=tuple)  # a repeated key hides nothing
    except (ValueError, RecursionError):
        return True
    return not isinstance(members, tuple) or not all(is_ciphertext(value) for _, value in members)


def is_clear_merged(text: str) -> bool:
    """Tell the same of a document in `dwcp.merged`, which may consist of parts."""
    try:
        whole, *fields = (part.get("value") for part in parts_of(json.loads(text)))
    except (ValueError, RecursionError):  # it has no parts
        return is_clear_document(text)
    return is_clear_document(json.dumps(whole)) or not all(
        field is None or is_ciphertext(token_of(field)) for field in fields
    )


def is_clear_change(change: StateChange) -> bool:
    """Tell whether a change carries a readable value. Ids, paths and lifetimes do not count."""
    return is_clear_document(change["document"]) or any(
        delta["value"] is not None and not is_ciphertext(delta["value"]) and not is_lifetime(delta)
        for delta in change["deltas"]
    )


def refuse_clear_text(change: StateChange, encrypted: Container[str], remedy: str) -> None:
    """Raise `InvalidChangeError` if a change has clear text in one of these key-spaces."""
    if key_space_of(change["entity_id"]) in encrypted and is_clear_change(change):
        raise clear_text_error(change["entity_id"], remedy)


def clear_text_error(entity_id: str, remedy: str) -> InvalidChangeError:
    """Return the refusal of an entity that its writer cannot encrypt."""
    text = f"its key-space is encrypted, and this would write clear text: {remedy}"
    return InvalidChangeError("entity", entity_id, text)


def may_name(value: bytes, prefixes: Iterable[str]) -> bool:
    """Tell cheaply whether a state record could hold an entity id with one of these prefixes."""
    is_json = value.lstrip().startswith(b"{")  # it may spell the id with escapes
    return is_json or any(prefix.encode() in value for prefix in prefixes)
