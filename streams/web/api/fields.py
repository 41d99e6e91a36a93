"""The bases of request types, and the fields that many of them share."""

import base64
import difflib
from dataclasses import dataclass
from typing import Annotated, Any, ClassVar, Final, TypeVar

from pydantic import (
    BaseModel,
    BeforeValidator,
    ConfigDict,
    Field,
    GetJsonSchemaHandler,
    WithJsonSchema,
)

INTEGER_MAX: Final = (1 << 53) - 1  # exact in every JSON reader
YES: Final = ("true", "1", "yes", "on")
NO: Final = ("false", "0", "no", "off")
REMEDY: Final = "x-remedy"
INTERNAL: Final = "x-internal"
UNAUDITED: Final = "x-unaudited"

_T = TypeVar("_T")


class Fields(BaseModel):
    """A part of a request. Its validator is built at its first use, to keep a node's start fast."""

    # Only a bound on its length makes pydantic decode a string, and so refuse lone surrogates.
    model_config = ConfigDict(frozen=True, defer_build=True, allow_inf_nan=False, str_min_length=0)


class Query(Fields):
    """The parameters of a URL. A list takes every repeat, and any other field the first."""

    near_misses: ClassVar[dict[str, str]] = {}
    """An unknown name that resembles a key is refused, and the key's value is suggested."""


class Headers(Fields):
    """The headers of a request, by their aliases. Repeats are joined with commas."""


class Body(Fields, strict=True):
    """A JSON object whose values are not converted."""


@dataclass(frozen=True, slots=True)
class Remedy:
    """An annotation that says what to send instead of a wrong value, if the type cannot."""

    text: str

    def __get_pydantic_json_schema__(self, schema: Any, handler: GetJsonSchemaHandler) -> Any:
        return handler(schema) | {REMEDY: self.text}


def _flag(value: object) -> bool:
    spelling = str(value).lower() if isinstance(value, str | int) else ""
    if spelling not in YES + NO:
        raise ValueError("write true or false")
    return spelling in YES


def _says_yes(value: object) -> bool:
    return str(value).lower() in YES


def _lenient_flag(value: object) -> bool:
    spelling = str(value)[:100].lower()
    if spelling in YES + NO:
        return spelling in YES
    if spelling in ("t", "y") or difflib.get_close_matches(spelling, ("true", "yes"), 1, 0.65):
        raise ValueError("write true or false")
    return False


def _from_base64(value: Any) -> bytes:
    try:
        return base64.b64decode(value, validate=True)
    except (TypeError, ValueError) as error:
        raise ValueError("encode the bytes in base64") from error


Flag = Annotated[bool, BeforeValidator(_flag)]
LenientFlag = Annotated[bool, BeforeValidator(_lenient_flag)]
"""Refuses only a misspelt yes: released programs may send anything for no, such as `undefined`."""
Allowance = Annotated[bool, BeforeValidator(_says_yes)]
"""A flag without which the answer is right all the same, so that no spelling is refused."""
Whole = Annotated[int, Field(ge=0, le=INTEGER_MAX)]
Seconds = Annotated[float, Field(ge=0)]
Text = Annotated[str, Field(min_length=1)]
Base64 = Annotated[
    bytes,
    BeforeValidator(_from_base64),
    WithJsonSchema({"type": "string", "contentEncoding": "base64"}),
]
Repeated = Annotated[list[str], WithJsonSchema({"type": "string"})]
"""A parameter that is described as one string, but whose repeats all count."""
Items = Annotated[list[_T], Field(fail_fast=True)]
"""A list that stops at its first error, because a million errors would fill the memory."""
Internal = Annotated[_T, Field(json_schema_extra={INTERNAL: True})]
"""A field that only nodes send to each other. OpenAPI leaves it out."""
Unaudited = Annotated[_T, Field(json_schema_extra={UNAUDITED: True})]
"""A field that holds a user's value or id. The audit log keeps only its name."""
