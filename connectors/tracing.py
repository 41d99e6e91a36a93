"""The trace that a write belongs to, kept as a header of its Kafka record.

Example:
    traceparent.set("00-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-01")
    await states.put("vm-17", {"power": "on"})  # its record has that header, in every region
"""

import re
from contextvars import ContextVar
from typing import Final

HEADER: Final = "traceparent"
"""As W3C Trace Context names it, in HTTP too. A batch has one for each trace in it."""
_FORM: Final = re.compile(r"[0-9a-f]{2}-[0-9a-f]{32}-[0-9a-f]{16}-[0-9a-f]{2}")

traceparent: ContextVar[str] = ContextVar(HEADER, default="")


def checked(given: str) -> str:
    """Return a `traceparent` if it is one, else nothing, as the standard wants."""
    return given if given and _FORM.fullmatch(given) else ""
