"""`dwcp forecast backtest`: scores by their definitions, on files like those that were recorded."""

import gzip
import json
import math
import os
import random
from itertools import count
from pathlib import Path
from typing import Any
from xml.etree import ElementTree as ET

import pytest
from click.testing import CliRunner, Result

from dwcp.cli import main
from dwcp.inputs.traces import read_traces
from streams.forecast.backtest import backtest, summary
from tests.harness.repository import ROOT

DATA = Path(os.environ.get("DWCP_DATA", ROOT / "../shared/data")) / "cloud-interregion-iperf"
KEYS = {"link", "horizon_s", "target", "model", "a", "b", "within_30", "coverage", "width"}
KEYS |= {"us_per_sample"}


def run(*arguments: str) -> Result:
    return CliRunner().invoke(main, ["forecast", "backtest", *arguments])


def answer(*arguments: str) -> dict[str, Any]:
    result = run(*arguments, "--json")
    assert result.exit_code == 0, result.stderr
    found: dict[str, Any] = json.loads(result.stdout.splitlines()[-1])
    return found


def test_the_last_value_is_scored_as_the_definitions_say() -> None:
    """10, 30, 10, 30 ...: the single sample 5 s ahead is always the other one."""
    samples = [(float(second), 10.0 if second % 2 else 30.0) for second in range(200)]

    rows = backtest("link", samples, count().__next__)
    row = next(r for r in rows if (r.model, r.horizon_s, r.target) == ("last", 5, "instant"))

    assert row.scores.a == pytest.approx(1 - 20 / 20, abs=0.02)
    assert row.scores.b == pytest.approx(1 - (20 / 10 + 20 / 30) / 2, abs=0.02)
    assert row.scores.within_30 == 0


def test_each_link_counts_once_in_the_summary() -> None:
    dice = random.Random(1)
    steady = [(float(second), 80.0) for second in range(600)]
    wild = [(float(second), math.exp(dice.gauss(3, 1.5))) for second in range(100)]
    rows = [
        row
        for name, samples in (("steady", steady), ("wild", wild))
        for row in backtest(name, samples, count().__next__)
    ]

    found = next(
        one
        for one in summary(rows)
        if (one["model"], one["horizon_s"], one["target"]) == ("pool", 30, "window")
    )

    each = [r.scores.a for r in rows if (r.model, r.horizon_s, r.target) == ("pool", 30, "window")]
    assert len(each) == found["links"] == 2
    assert found["a"] == pytest.approx(sum(each) / 2, abs=1e-3)
    assert found["links_a_70"] == 0.5


def test_sessions_are_one_link_omitted_rows_are_left_out_and_a_picture_is_drawn(
    tmp_path: Path,
) -> None:
    lines = ["trace_id,t_s,bw_mbps,omitted"]
    for session in ("a__b__00", "a__b__01"):
        lines += [f"{session},{second},{80 + second % 7},0" for second in range(60)]
        lines.append(f"{session},60,99999,1")
    path, plot = tmp_path / "traces.csv.gz", tmp_path / "forecast.svg"
    path.write_bytes(gzip.compress("\n".join(lines).encode()))

    found = answer("--input", str(path), "--plot", str(plot))

    assert {row["link"] for row in found["rows"]} == {"a__b"}
    assert all(row.keys() == KEYS for row in found["rows"])
    assert all(row.keys() >= KEYS for row in found["summary"])
    assert min(row["a"] for row in found["rows"]) > 0.9
    assert "a__b: mean of the next 30 s" in ET.fromstring(plot.read_text()).itertext()  # noqa: S314 - ours


@pytest.mark.parametrize(
    ("text", "said"),
    [
        ("", "columns bw_mbps and t_s"),
        ("t_s,mbit\n1,2\n", "columns bw_mbps"),
        ("t_s,bw_mbps\n1,fast\n", "line 2"),
        ("t_s,bw_mbps\n1\n", "line 2"),
        ("t_s,bw_mbps\n1,-2\n", "0 or more"),
        ("t_s,bw_mbps\n1,2\n2,2\n", "enough samples"),
        ("\x1f\x8b no gzip", "plain or gzip"),
    ],
)
def test_a_file_of_another_kind_is_refused_by_name(tmp_path: Path, text: str, said: str) -> None:
    path = tmp_path / "traces.csv"
    path.write_text(text, encoding="latin-1")

    result = run("--input", str(path), "--json")

    assert result.exit_code == 3
    message = json.loads(result.stdout)["error"]["message"]
    assert said in message
    assert "traces.csv" in message


def test_what_is_not_there_is_named(tmp_path: Path) -> None:
    path = tmp_path / "traces.csv"
    path.write_text("trace_id,t_s,bw_mbps\nams,1,2\n")

    assert "there.csv" in run("--input", str(tmp_path / "there.csv")).stderr
    assert "ams" in run("--input", str(path), "--link", "iad").stderr


@pytest.mark.skipif(not DATA.is_dir(), reason="no test data here: set DWCP_DATA to its folder")
def test_on_links_between_cloud_regions_the_promise_is_kept() -> None:
    """70 % accuracy for the mean of the next 30 s, and better than the last value."""
    links = read_traces(DATA)
    some = list(links)[::3]  # all of them take a while: `dwcp forecast backtest` has the figures
    rows = [row for link in some for row in backtest(link, links[link], count().__next__)]
    scores = {
        row["model"]: row
        for row in summary(rows)
        if row["horizon_s"] == 30 and row["target"] == "window"
    }

    pool, last = scores["pool"], scores["last"]
    assert pool["a"] >= 0.86
    assert pool["b"] >= 0.82
    assert pool["a"] - last["a"] >= 0.04
    assert pool["links_a_70"] >= 0.9
    assert 0.75 <= pool["coverage"] <= 0.92
    assert pool["width"] <= 0.55
