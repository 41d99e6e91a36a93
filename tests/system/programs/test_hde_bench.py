"""`make bench-hde` takes any documents, compares every byte, and names what is wrong."""

import json
from pathlib import Path
from typing import Any

import fastavro
import pytest
from click.testing import CliRunner, Result

from benchmarks.hde.__main__ import main
from benchmarks.hde.bench import Tally
from benchmarks.hde.blob_bench import run_blob_bench
from benchmarks.hde.blobs import made_pairs
from dwcp.inputs.documents import read_jsonl
from schemas.errors import BadUnitError

pytestmark = pytest.mark.long("the unit tests of each encoding")

KEYS = {
    "level",
    "batch",
    "events",
    "raw_bytes",
    "bytes_per_event",
    "ratio",
    "encode_events_per_s",
    "decode_events_per_s",
    "encode_mb_s",
    "decode_mb_s",
    "rival",
}
STRANGE: list[dict[str, Any]] = [
    {"time_ms": 5, "entity": "a", "type": "x", "document": {"k": 1, "ü\n\u2028": "🜁", "d": {}}},
    {"time_ms": 4, "entity": "b", "type": "y", "document": {"k": [1, [2.5e300, None, []]], "": 0}},
    {"time_ms": 6, "entity": "a", "type": "x", "document": None},
    {"time_ms": -1, "entity": "é" * 500, "type": "x", "document": {}},
    {"time_ms": 7, "entity": "c", "type": "x", "document": {"huge": "0123456789" * 60_000}},
    {"time_ms": 8, "entity": "b", "type": "y", "document": {"": 0, "k": -(2**70)}},
]


def written(folder: Path, documents: list[dict[str, Any]]) -> str:
    path = folder / "input.jsonl"
    path.write_text("".join(json.dumps(one) + "\n" for one in documents))
    return str(path)


def bench(*arguments: str) -> Result:
    return CliRunner().invoke(main, ["--json", *arguments])


def report_of(result: Result) -> dict[str, Any]:
    assert result.exit_code == 0, result.output
    found: dict[str, Any] = json.loads(result.stdout.splitlines()[-1])
    return found


def test_strange_documents_go_through_every_codec(tmp_path: Path) -> None:
    path = written(tmp_path, STRANGE * 3)
    report = report_of(bench("--input", path, "--batch", "1", "--batch", "5", "--repeats", "2"))

    assert {row["level"] for row in report["rows"]} >= {"window", "keyed", "zstd-3"}
    assert {row["batch"] for row in report["rows"]} == {1, 5}
    for row in report["rows"]:
        assert row.keys() >= KEYS
        assert row["events"] == 18
        assert row["ratio"] == pytest.approx(row["raw_bytes"] / row["encoded_bytes"], abs=0.001)


def test_a_stream_is_written_as_input_and_measured(tmp_path: Path) -> None:
    named = ("--stream", "synthetic-vm", "--entities", "100", "--events", "300")
    out = str(tmp_path / "s.jsonl")
    assert report_of(bench(*named, "--out", out)) == {"events": 300}
    report, again = report_of(bench(*named)), report_of(bench("--input", out))

    rows = {row["level"]: row for row in report["rows"]}
    assert rows["keyed"]["known_bytes_per_event"] * 2 < rows["window"]["known_bytes_per_event"]
    for row, other in zip(report["rows"], again["rows"], strict=True):
        assert row["encoded_bytes"] == other["encoded_bytes"]


def test_an_avro_container_is_read(tmp_path: Path) -> None:
    path = tmp_path / "orders.avro"
    schema = {"type": "record", "name": "Order", "fields": [{"name": "id", "type": "long"}]}
    with path.open("wb") as file:
        fastavro.writer(file, schema, [{"id": number} for number in range(7)])

    assert report_of(bench("--input", str(path), "--key", "id"))["events"] == 7


@pytest.mark.parametrize(("shape", "gain"), [("put", 8), ("json", 8), ("batch", 8), ("patch", 2)])
def test_keyed_sends_a_fraction_of_zstd_batches_for_a_fleet(shape: str, gain: int) -> None:
    sizes = ("--entities", "500", "--events", "1000")
    report = report_of(bench("--fleet", shape, *sizes, "--codec", "keyed", "--codec", "zstd-1"))

    keyed, zstd = (row["known_bytes_per_event"] for row in report["rows"])
    assert report["events"] == 1_500
    assert keyed * gain < zstd


@pytest.mark.parametrize(("text", "said"), [("", "no event"), ("{nonsense\n", "line 1")])
def test_what_is_wrong_with_an_input_is_said(tmp_path: Path, text: str, said: str) -> None:
    path = tmp_path / "input.jsonl"
    path.write_text(text)
    result = bench("--input", str(path))

    assert result.exit_code == 3
    assert said in json.loads(result.stdout.splitlines()[-1])["error"]["message"]


def test_one_input_has_to_be_chosen(tmp_path: Path) -> None:
    assert bench().exit_code == 2
    assert bench("--input", "a", "--stream", "vm").exit_code == 2
    assert bench("--old", "a").exit_code == 2
    assert bench("--input", str(tmp_path / "none")).exit_code == 3


def test_a_codec_that_loses_a_byte_is_caught() -> None:
    assert list(read_jsonl([json.dumps(STRANGE[0])]))
    with pytest.raises(BadUnitError):
        Tally(lambda raw: raw, lambda unit: unit[:-1]).take(b"raw", 1, 1)


def test_blobs_of_files_are_measured_and_compared(tmp_path: Path) -> None:
    old, new = tmp_path / "old", tmp_path / "new"
    old.write_bytes(b"0123456789abcdef" * 5_000)
    new.write_bytes(b"x" + old.read_bytes())
    report = report_of(bench("--old", str(old), "--new", str(new)))

    assert [row["level"] for row in report["rows"] if not row["rival"]] == ["prefix"]
    assert {row["raw_bytes"] for row in report["rows"]} == {80_001}


def test_made_pairs_cover_what_a_blob_can_be() -> None:
    pairs = list(made_pairs(image_bytes=1 << 20))
    report = run_blob_bench(pairs, repeats=1, progress=lambda _: None)

    names = [row["name"] for row in report["rows"] if not row["rival"]]
    assert names == [pair.name for pair in pairs]
    assert report["rows"][-2]["level"] == "raw"
