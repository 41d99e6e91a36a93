"""Regions with and without the compiled kernel read the same changes from the same bytes."""

import json
from random import Random

import pytest

from schemas import changes, written_changes
from schemas.errors import MalformedEventError
from schemas.kernel import reference
from schemas.kernels import compile_source, load, source_of
from schemas.writer_schemas import UnfitDataError, WriterSchema
from streams.state.tables.formats import avro
from tests.harness.avro_kernel import assert_same_rows
from tests.harness.event_kernel import assert_same_results, damaged, random_json
from tests.harness.kernels import needs_compiler
from tests.harness.table_formats import encoded, record

pytestmark = needs_compiler


@pytest.fixture(scope="module")
def compiled(tmp_path_factory):
    return load(compile_source(source_of(reference), tmp_path_factory.mktemp("kernel")))


def test_it_agrees_with_fastavro_and_json(compiled):
    for seed in range(1_500):
        assert_same_results(compiled, Random(seed))


def test_an_ordinary_document_takes_the_shortcut(compiled):
    assert compiled.is_plain_object('{"é": [1, -2.5, 0.0, null, true], "b": {"c": "\\n"}}'.encode())


def test_most_rows_in_avro_take_the_shortcut(compiled):
    assert sum(assert_same_rows(compiled, Random(seed), damaged) for seed in range(200)) > 100


def nested(levels):
    return record(f"R{levels}", inner=nested(levels - 1)) if levels else "boolean"


@pytest.mark.parametrize(
    ("schema", "data"),
    [
        ({"type": "array", "items": nested(7)}, encoded("int", 20_000) + bytes(20_001)),
        (record(next=["null", "Row"]), b"\2" * 100_000 + b"\0"),
        (
            {"type": "array", "items": {"type": "array", "items": "null"}},
            encoded("int", 1_000) + (encoded("int", 1_000) + b"\0") * 1_000 + bytes(1_001),
        ),
    ],
    ids=["many values in a byte", "recursive", "values without bytes"],
)
def test_the_shortcut_takes_no_row_that_python_refuses(compiled, monkeypatch, schema, data):
    monkeypatch.setattr(avro, "kernel", compiled)
    with pytest.raises(UnfitDataError, match=r"too many values|RecursionError"):
        avro.avro_codec(WriterSchema.of(json.dumps(schema)).text).decode(data)


def test_a_json_change_has_the_same_document_or_error(compiled, monkeypatch):
    def outcome(kernel, value):
        monkeypatch.setattr(written_changes, "kernel", kernel)
        monkeypatch.setattr(changes, "kernel", kernel)
        try:
            change = written_changes.read_written(value, "ams")
            return repr(change), changes.check_change(change, 0)
        except MalformedEventError as error:
            return str(error)

    dice = Random(1)
    for _ in range(3_000):
        text = random_json(dice)
        part = dice.choice((f'"document": {text}', f'"patch": {{"/a": {text}}}'))
        value = f'{{"entity": "vm", {part}}}'.encode()
        for candidate in (value, damaged(value, dice)):
            assert outcome(compiled, candidate) == outcome(reference, candidate)
