"""Regions with and without the compiled kernel read the same changes from the same bytes."""

from random import Random

import pytest

from schemas import changes, written_changes
from schemas.errors import MalformedEventError
from schemas.kernel import reference
from schemas.kernels import compile_source, load, source_of
from tests.harness.event_kernel import assert_same_results, damaged, random_json
from tests.harness.kernels import needs_compiler

pytestmark = needs_compiler


@pytest.fixture(scope="module")
def compiled(tmp_path_factory):
    return load(compile_source(source_of(reference), tmp_path_factory.mktemp("kernel")))


def test_it_agrees_with_fastavro_and_json(compiled):
    for seed in range(1_500):
        assert_same_results(compiled, Random(seed))


def test_an_ordinary_document_takes_the_shortcut(compiled):
    assert compiled.is_plain_object('{"é": [1, -2.5, 0.0, null, true], "b": {"c": "\\n"}}'.encode())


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
