"""A key has one text in all formats, and gets its bytes back."""

import datetime as dt
import itertools
import json
import random

import pytest

from schemas.errors import EventError, MalformedEventError, UnknownSchemaError
from streams.state.tables.formats import TEXT, UnfitRowError, write_key
from tests.harness.avro_samples import Sample
from tests.harness.table_formats import (
    CONNECT_DATA,
    compact,
    connect_decimal,
    encoded,
    enveloped,
    key_of,
    logical,
    record,
    struct,
)

OPTIONAL = (["null", "string"], None)
LINE = {"order": "é", "line": 2}
DAY = {"type": "int32", "name": f"{CONNECT_DATA}Date"}


def avro(schema, datum):
    return encoded(schema, datum), schema


SAME_KEYS = {
    "1001": [
        (b"1001",),
        (b'{"id":1001}',),
        (b'{"id": "1001"}',),
        (enveloped(struct(id="int32"), {"id": 1001}),),
        (enveloped(None, 1001),),
        (enveloped(None, {"id": "1001"}),),
        avro("long", 1001),
        avro("string", "1001"),
        avro(["int", "string"], "1001"),
        avro(record(id="int"), {"id": 1001}),
        avro(record(shop=OPTIONAL, id="long"), {"id": 1001}),
    ],
    '{"line":2,"order":"é"}': [
        (compact(LINE),),
        (json.dumps(LINE).encode(),),
        (json.dumps(LINE, ensure_ascii=False).encode(),),
        (json.dumps(LINE, separators=(",", ":"), sort_keys=True).encode(),),
        (enveloped(struct(order="string", line="int16"), LINE),),
        avro(record(order="string", line="int"), LINE),
        avro(record(line="long", order="string", shop=OPTIONAL), LINE),
    ],
    "1970-01-02": [
        (b"1970-01-02",),
        (enveloped(struct(id=DAY), {"id": 1}),),
        avro(logical("int", "date"), dt.date(1970, 1, 2)),
    ],
    "1.10": [
        (b'{"id":1.10}',),
        (enveloped(connect_decimal(2), "bg=="),),
        (b"\2n", logical("bytes", "decimal", precision=3, scale=2)),
    ],
    "user=7": [(b'{"user":7}',), (b'{"user": "7"}',), avro(record(user="int"), {"user": 7})],
    "order=7": [(b'{"order":7}',), (enveloped(struct(order="int32"), {"order": 7}),)],
    '{"id":[1]}': [(b'{"id":[1]}',), (compact({"id": '{"id":[1]}'}),)],
    "{no json": [(b"{no json",), avro("string", "{no json")],
    "": [(b"",), (b'{"id":""}',)],
}


@pytest.mark.parametrize("text", SAME_KEYS)
def test_a_key_has_one_text_and_is_written_as_each_producer_does(text):
    for data, *schemas in SAME_KEYS[text]:
        read, shape = key_of(data, *schemas)
        assert (read, write_key(text, shape)) == (text, data)


def test_random_avro_keys_keep_their_text():
    exact = 0
    for seed in range(150):
        sample = Sample(random.Random(seed))
        data = sample.data()
        try:
            text, shape = key_of(data, sample.schema)
        except MalformedEventError as error:
            assert "is null" in str(error)  # noqa: PT017
            continue
        written = write_key(text, shape)
        assert key_of(written, sample.schema)[0] == text
        exact += written == data
    assert exact > 100


def test_different_texts_never_share_a_key():
    texts = ["7", "07", "7.0", "7e0", " 7", '"7"', '{"id":7}', "1970-01-08", "true", "null"]
    for data, *schemas in itertools.chain(*SAME_KEYS.values()):
        _, shape = key_of(data, *schemas)
        written = []
        for text in texts:
            try:
                written.append(write_key(text, shape))
            except UnfitRowError as refusal:
                assert "7" not in str(refusal)  # noqa: PT017
        assert len(written) == len({*written})


def test_optional_members_tell_keys_apart():
    schema = record(a=OPTIONAL, b=OPTIONAL)
    texts = [key_of(*avro(schema, datum))[0] for datum in ({"a": "x"}, {"b": "x"})]
    assert texts == ['{"a":"x"}', '{"b":"x"}']


def test_a_key_that_does_not_fit_names_the_field():
    _, shape = key_of(*avro(record(id="int"), {"id": 1}))
    with pytest.raises(UnfitRowError, match="field id of the key is no whole number"):
        write_key("secret", shape)
    with pytest.raises(UnfitRowError, match="other members"):
        write_key("1", key_of(compact(LINE))[1])


def test_text_is_verbatim():
    for text in ('"quoted"', " a/b\0c ", "[1, 2]", "é"):
        assert key_of(text.encode()) == (text, TEXT)


@pytest.mark.parametrize(
    ("data", "kind", "fault"),
    [
        (None, MalformedEventError, "is null"),
        (b'{"id":null}', MalformedEventError, "is null"),
        (enveloped(None, None), MalformedEventError, "is null"),
        (b"\xff\xfe", MalformedEventError, "binary"),
        ((5).to_bytes(4), MalformedEventError, "binary"),
        ((77).to_bytes(8), UnknownSchemaError, "binary"),
    ],
)
def test_null_and_binary_keys_are_refused(data, kind, fault):
    with pytest.raises(EventError, match=fault) as refusal:
        key_of(data)
    assert refusal.value.reason == kind().reason
