"""What the requests and answers of many operations have."""

from typing import Annotated, NotRequired

from pydantic import Field, WithJsonSchema
from typing_extensions import TypedDict

from streams.web.api.fields import Headers

OptIn = Annotated[str, WithJsonSchema({"enum": ["true"]})]
"""A header that asks for something or promises it. Any other value does not."""


class ListHeaders(Headers):
    """The headers of a request for a list of lines."""

    end_marker: OptIn = Field("", alias="Dwcp-End-Marker")
    """A node that repeats this header ends a whole list with an `EndMarker`"""


class WatchHeaders(Headers):
    """The headers of a request for lines without end."""

    progress: OptIn = Field("", alias="Dwcp-Progress")
    """Asks for a line about every 2 s. A node that agrees answers with that interval in
    `Dwcp-Progress-S`"""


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
