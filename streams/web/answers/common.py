"""What the answers of many routes have."""

from typing import NotRequired

from typing_extensions import TypedDict


class Problem(TypedDict):
    """A `reason` in one word for programs, and a `message` for people."""

    reason: str
    message: str


class Error(TypedDict):
    """An error. Once an answer of lines has begun, it is the last line."""

    error: Problem


class EndMarker(TypedDict):
    """The last line of a whole list, if the request has the header `Dwcp-End-Marker`."""

    end: bool


class MayBeOff(TypedDict):
    """A node that only mirrors answers with empty lists and `module_off`."""

    module_off: NotRequired[bool]
