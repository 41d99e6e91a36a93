"""Our field types write and read the same bytes as aiokafka's."""

import struct
from io import BytesIO

import pytest
from aiokafka.protocol import types

from connectors.kafka.protocol.fields import CompactText, NullableArray, PackedStruct, TaggedFields

NUMBERS = (("a", types.Int8), ("b", types.Int16), ("c", types.Int64), ("d", types.Boolean))
TAG = (3, "epoch", types.Int32)
TEXTS = (None, "", "é", "x" * 126, "x" * 127, "x" * 20_000)
LISTS = (None, [], [1], [*range(126)], [*range(127)])


@pytest.mark.parametrize(
    ("ours", "theirs", "values"),
    [
        (CompactText(), types.CompactString("utf-8"), TEXTS),
        (NullableArray(types.Int32, is_flexible=True), types.CompactArray(types.Int32), LISTS),
        (NullableArray(types.Int32, is_flexible=False), types.Array(types.Int32), LISTS),
        (
            PackedStruct(*NUMBERS, ("text", CompactText()), ("e", types.Int32)),
            types.Schema(*NUMBERS, ("text", types.CompactString("utf-8")), ("e", types.Int32)),
            [(-128, 32_767, -(2**63), True, "a", -1), (0, 0, 0, False, None, 0)],
        ),
        (TaggedFields(TAG), types.Schema(tagged_fields=[TAG]), [(None,)]),
    ],
    ids=["text", "compact array", "array", "struct", "no tags"],
)
def test_a_value_has_the_same_bytes_and_needs_them_all(ours, theirs, values):
    for value in values:
        data = theirs.encode(value)
        assert ours.encode(value) == data
        source = BytesIO(data + b"rest")
        assert (ours.decode(source), source.read()) == (value, b"rest")
        with pytest.raises((ValueError, struct.error)):
            ours.decode(BytesIO(data[:-1]))


def test_known_tags_are_read_and_others_skipped():
    data = types.Schema(tagged_fields=[(1, "new", types.Int64), TAG]).encode((5, 7))
    source = BytesIO(data + b"rest")
    assert (TaggedFields(TAG).decode(source), source.read()) == ((7,), b"rest")


def test_a_number_beyond_its_type_is_refused():
    with pytest.raises(ValueError, match="128"):
        PackedStruct(*NUMBERS).encode((128, 0, 0, False))
