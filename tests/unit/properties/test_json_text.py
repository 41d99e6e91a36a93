"""With the compiled kernel, any value has the text or the error that `json` gives it."""

import collections
import dataclasses
import enum
import json
import math
import struct
import types
from random import Random
from unittest import mock

import pytest
from hypothesis import example, given, settings
from hypothesis import strategies as st

from schemas import changes
from schemas.errors import InvalidChangeError
from schemas.kernel import reference
from schemas.kernels import compile_source, load, source_of
from tests.harness.kernels import needs_compiler

pytestmark = needs_compiler


class Text(str):
    __slots__ = ()


class Integer(int):
    pass


class Real(float):
    pass


class Backwards(list):
    def __iter__(self):
        return reversed(self)


class Sorted(dict):
    def items(self):
        return sorted(super().items(), key=repr)


@dataclasses.dataclass
class Disk:
    size: object


Pair = collections.namedtuple("Pair", "first second")  # noqa: PYI024
ENUMS = [kind("Power", ["on"]).on for kind in (enum.Enum, enum.IntEnum, enum.StrEnum, enum.Flag)]
LIMITS = [sign * 2**bits + step for sign in (1, -1) for bits in (63, 64) for step in (-1, 0, 1)]

texts = st.text(st.characters(exclude_categories=["Cs"]) | st.characters(max_codepoint=0x7F))
plain_scalars = st.one_of(
    st.none(),
    st.booleans(),
    st.integers(-(2**63), 2**63 - 1),
    st.floats(allow_nan=False, allow_infinity=False),
    texts,
)
strange_scalars = st.one_of(
    st.sampled_from([*ENUMS, *LIMITS, 10**400, math.nan, math.inf, -math.inf]),
    st.text(st.characters(categories=["Cs", "Cc"]), min_size=1),
    st.builds(Text, texts),
    st.builds(Integer, st.integers()),
    st.builds(Real, st.floats()),
    st.datetimes(),
    st.dates(),
    st.uuids(),
    st.decimals(allow_nan=False),
    st.binary(),
    st.frozensets(st.integers()),
)


def plain_containers(children):
    lists = st.lists(children, max_size=4)
    return lists | lists.map(tuple) | st.dictionaries(texts, children, max_size=4)


def nested(value, levels, is_object):
    for _ in range(levels):
        value = {"a": value} if is_object else [value]
    return value


def any_containers(children):
    objects = st.dictionaries(texts, children, max_size=3)
    return st.one_of(
        plain_containers(children),
        st.dictionaries(plain_scalars | strange_scalars, children, max_size=2),
        *(objects.map(kind) for kind in (Sorted, collections.OrderedDict, types.MappingProxyType)),
        st.lists(children, max_size=3).map(Backwards),
        st.builds(Pair, children, children),
        st.builds(Disk, children),
    )


plain_values = st.recursive(plain_scalars, plain_containers, max_leaves=10)
any_values = st.recursive(plain_scalars | strange_scalars, any_containers, max_leaves=4)


@pytest.fixture(scope="module")
def compiled(tmp_path_factory):
    return load(compile_source(source_of(reference), tmp_path_factory.mktemp("kernel")))


def released_text(value):
    return json.dumps(value, ensure_ascii=False, separators=(",", ":"), allow_nan=False)


def outcome(call, *arguments):
    try:
        return call(*arguments)
    except (TypeError, ValueError, RecursionError, InvalidChangeError) as error:
        return type(error), str(error)


def assert_as_released(compiled, value):
    with mock.patch.object(changes, "kernel", reference):
        checked = outcome(changes.dump_value, "document", value)
    with mock.patch.object(changes, "kernel", compiled):
        assert outcome(changes.dump_text, value) == outcome(released_text, value)
        assert outcome(changes.dump_value, "document", value) == checked


@given(plain_values)
@example("".join(map(chr, range(0x100))) + "\u2028\uffff\U0010ffff")
@example([0, -1, 2**63 - 1, -(2**63), -0.0, 1e16, 1e-5, 1e22, 5e-324, 1.7976931348623157e308])
def test_a_plain_value_takes_the_shortcut_to_the_same_text(compiled, value):
    assert compiled.dump_plain(value) == released_text(value)


def test_any_double_has_the_same_text(compiled):
    doubles = struct.unpack("10000d", Random(1).randbytes(80_000))
    finite = [*filter(math.isfinite, doubles)]

    assert compiled.dump_plain(finite) == released_text(finite)


@settings(max_examples=300)
@given(any_values)
@example([*ENUMS[1:3], *LIMITS])
@example({1: 1, 1.5: 2, None: 3, False: 4})
@example(Sorted(b=1, a=2))
@example(Backwards([1, 2]))
@example(["\ud800"])
@example([math.nan])
def test_any_value_has_the_same_text_or_error(compiled, value):
    assert_as_released(compiled, value)


@pytest.mark.parametrize("is_object", [True, False])
@pytest.mark.parametrize("levels", [63, 64, 65, 100, 101, 300])
def test_a_deep_value_has_the_same_text_or_error(compiled, levels, is_object):
    assert_as_released(compiled, nested(1, levels, is_object))


def test_a_value_that_holds_itself_has_the_same_error(compiled):
    value = []
    value += [value, value]

    assert_as_released(compiled, value)
