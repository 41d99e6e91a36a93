"""A wrong request names its field, its value and a remedy."""

import functools
import math
from typing import Annotated, Literal, get_origin

import pytest
from pydantic import Field

from schemas.errors import InvalidChangeError
from streams.web.api import fields
from streams.web.api.fields import Base64, Body, Flag, Internal, Items, Query, Remedy, Seconds
from streams.web.api.parsing import parse

DEEP = functools.reduce(lambda inner, _: [inner], range(5_000), [])


class Entry(Body, extra="forbid"):
    index: Annotated[int, Field(ge=1, le=9)]
    data: Base64 = b""
    relayed: Internal[bool] = False


class Order(Body, extra="forbid"):
    source: Annotated[str, Remedy("name a region")] | None = Field(None, alias="from")
    entries: Items[Entry] = Field([])
    wait: Literal["none", "all"] = "none"
    wait_s: Seconds = 0
    either: int | str = 0
    force: Flag = False


class Search(Query):
    limit: int = 0
    wait_s: Seconds = 0
    deleted: Flag = False


@pytest.mark.parametrize(
    ("body", "message"),
    [
        ([], "body = []: give an object"),
        ({"from": 5}, "from = 5: name a region"),
        ({"from": DEEP}, "from = ...: name a region"),
        ({"from": "\ud800"}, "from = '\\ud800': write valid Unicode, without lone surrogates"),
        ({"wait": "some"}, "wait = 'some': give one of none, all"),
        ({"wait_s": math.nan}, "wait_s = nan: give a number from 0"),
        ({"wait_s": "1"}, "wait_s = '1': give a number from 0"),
        ({"either": []}, "either = []: give a whole number, or a string"),
        ({"entries": [3]}, "entries[0] = 3: give an object with index"),
        ({"entries": [{}]}, "entries[0].index = None: give a whole number from 1 up to 9"),
        ({"entries": [{"indez": 1}]}, "entries[0].indez = 1: known are index, data"),
        (
            {"entries": [{"index": 1, "data": "é"}]},
            "entries[0].data = 'é': encode the bytes in base64",
        ),
    ],
)
def test_a_wrong_body_is_explained(body, message):
    with pytest.raises(InvalidChangeError) as caught:
        parse(Order, body)

    assert str(caught.value) == message


@pytest.mark.parametrize("name", ["entries", "wait", "wait_s", "force", "\ud800"], ids=ascii)
def test_no_value_in_a_body_raises_another_error(name):
    for value in (10**4_000, math.inf, "\ud800", DEEP, {"\ud800": 1}):
        with pytest.raises(InvalidChangeError):
            parse(Order, {name: value})


@pytest.mark.parametrize("name", Search.model_fields)
def test_no_parameter_raises_another_error(name):
    for text in ("9" * 5_000, "nan", "inf", "\udcff", "²", ""):
        with pytest.raises(InvalidChangeError, match=f"^{name} = "):
            parse(Search, {name: text})


def test_a_flag_means_what_it_says():
    spellings = ["true", "True", "1", "yes", "ON", "false", "False", "0", "no", "off"]

    assert [parse(Search, {"deleted": text}).deleted for text in spellings] == [True] * 5 + [
        False
    ] * 5


def test_field_types_can_be_optional_on_every_python():
    """Before 3.11.9, `X | None` raises unless X can be hashed."""
    kinds = [kind for kind in vars(fields).values() if get_origin(kind) is Annotated]

    assert Items in set(kinds)
