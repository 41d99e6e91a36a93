"""`dwcp place`: one JSON object with the agreed keys, a picture, and errors that help."""

import json
from pathlib import Path
from typing import Any

import pytest
from click.testing import CliRunner

from dwcp.cli import main
from tests.harness.repository import ROOT

DATA = ROOT / "../shared/data"
KEYS = {"assignment", "cross_bytes", "round_robin_cross_bytes", "ccr", "lif", "seconds"}
EDGES = "web cache 10\ncache db 900\nlogs store 800\nstore archive 700\n"


def place(*arguments: str, text: str = EDGES) -> tuple[int, dict[str, Any]]:
    command = ["place", "--input", "-", "--regions", "2", "--json", *arguments]
    done = CliRunner().invoke(main, command, input=text)
    return done.exit_code, json.loads(done.stdout.splitlines()[-1])


def test_the_json_has_the_agreed_keys() -> None:
    code, found = place()

    assert code == 0
    assert found.keys() >= KEYS
    assert set(found["assignment"].values()) == {"region-1", "region-2"}
    assert found["cross_bytes"] == 0
    assert found["round_robin_cross_bytes"] == 10 + 900 + 800 + 700


@pytest.mark.parametrize(
    "name",
    [
        "wfinstances-dags/montage-chameleon-2mass-005d-001.json.gz",
        "wfinstances-dags/helloworld-chain-5-chameleon.json.gz",
        "mesh-graphs/4elt.graph.gz",
    ],
)
def test_real_graphs_are_placed(name: str) -> None:
    if not (DATA / name).exists():
        pytest.skip(f"no {name} in ../shared/data")
    code, found = place("--input", str(DATA / name), "--regions", "3")

    assert code == 0
    assert len(set(found["assignment"].values())) == 3
    assert found["cross_bytes"] < found["round_robin_cross_bytes"]


def test_pins_links_and_nodes_come_from_options_and_files(tmp_path: Path) -> None:
    rates = [{"from": a, "to": b, "mbit_s": 8} for a, b in (("eu", "us"), ("us", "eu"))]
    (tmp_path / "links.json").write_text(json.dumps({"links": rates}))
    nodes = [{"name": f"{region}-1", "region": region} for region in ("eu", "us")]
    (tmp_path / "nodes.json").write_text(json.dumps({"nodes": nodes}))
    files = ("--links", str(tmp_path / "links.json"), "--nodes", str(tmp_path / "nodes.json"))
    pins = ("--pin", "db=us", "--pin", "web=eu", "--regions", "eu=2,us=2")
    code, found = place(*files, *pins, "--out", str(tmp_path / "cut.svg"))

    assert code == 0
    assert (found["assignment"]["db"], found["assignment"]["web"]) == ("us", "eu")
    assert found["nodes"] == {task: f"{at}-1" for task, at in found["assignment"].items()}
    assert found["transfer_s"] == pytest.approx(found["cross_bytes"] / 1e6)
    assert "10 B cross the WAN" in (tmp_path / "cut.svg").read_text()


@pytest.mark.parametrize(
    ("arguments", "message"),
    [
        (("--regions", "0"), "--regions"),
        (("--regions", "eu=much"), "eu-west=64"),
        (("--regions", "eu,eu"), "once"),
        (("--pin", "moon=region-1"), "moon"),
        (("--pin", "web=mars"), "mars"),
        (("--links", "/does/not/exist"), "--links"),
        (("--nodes", "/does/not/exist"), "--nodes"),
        (("--input", "/does/not/exist"), "--input"),
    ],
)
def test_what_cannot_be_is_one_json_error(arguments: tuple[str, ...], message: str) -> None:
    code, found = place(*arguments)

    assert code != 0
    assert message in found["error"]["message"]
