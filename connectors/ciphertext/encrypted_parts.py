"""The document of an entity whose patches cannot be applied, because something is encrypted. Pure.

Laid over ciphertext, a removed field would leave no trace, and come back on decryption. So
`dwcp.merged` lists the parts, oldest first, and the reader lays them over each other:

    {"jwe_parts": [{"path": "", "value": {"jwe": "eyJ..."}}, {"path": "/ward", "value": "eyJ..."},
                   {"path": "/phone"}]}

The first is the whole document. A part without a value removes its field.
"""

import copy
from collections.abc import Callable
from typing import Any, Final

from connectors.ciphertext.jwe import key_id
from schemas.patching import lay_value

PARTS: Final = "jwe_parts"
DOCUMENT: Final = "jwe"

Part = dict[str, Any]


def token_of(value: Any) -> str:
    """Return the encrypted text that a document or field is; empty if it is none."""
    text = value.get(DOCUMENT) if isinstance(value, dict) and len(value) == 1 else value
    return text if isinstance(text, str) and key_id(text) else ""


def parts_of(document: Any) -> list[Part]:
    """Return a document's parts; none if it is an ordinary one, even with a field of that name."""
    parts = document.get(PARTS) if isinstance(document, dict) and len(document) == 1 else None
    if not isinstance(parts, list) or not parts or not all(isinstance(p, dict) for p in parts):
        return []
    whole, *fields = parts
    is_well_formed = (
        all(part.keys() <= {"path", "value"} for part in parts)
        and whole.get("path") == ""
        and isinstance(whole.get("value"), dict)
        and all(isinstance(path := part.get("path"), str) and path[:1] == "/" for part in fields)
    )
    return parts if is_well_formed and any(token_of(part.get("value")) for part in parts) else []


def open_document(entity_id: str, document: Any, opened: Callable[[str, Any], Any] | None) -> Any:
    """Return a merged document as a read over HTTP shows it; `opened` decrypts one value."""

    def value_of(value: Any) -> Any:
        return copy.deepcopy(value) if opened is None else opened(entity_id, copy.deepcopy(value))

    if not (parts := parts_of(document)):
        return document if opened is None else opened(entity_id, document)
    whole = value_of(parts[0]["value"])
    if not isinstance(whole, dict):  # somebody has encrypted what is no document
        return document
    for part in parts[1:]:
        lay_value(whole, part["path"], value_of(part.get("value")), is_removed="value" not in part)
    return whole
