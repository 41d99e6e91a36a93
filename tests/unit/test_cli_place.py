"""`dwcp place`: one JSON object with the agreed keys, a picture, and errors that help."""

import json
from collections import Counter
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


def place_on_hosts(tmp_path, tasks, hosts, files=()):
    """Tasks are sizes, or fields; `hosts` has the sizes of each region's nodes."""
    nodes = [
        {"name": f"{region}{at}", "region": region} | ({"memory_bytes": size} if size else {})
        for region, sizes in hosts.items()
        for at, size in enumerate(sizes)
    ]
    (tmp_path / "nodes.json").write_text(json.dumps({"nodes": nodes}))
    tasks = [
        {"name": str(at)} | (task if isinstance(task, dict) else {"memory_bytes": task})
        for at, task in enumerate(tasks)
    ]
    options = "--regions", ",".join(hosts), "--nodes", str(tmp_path / "nodes.json")
    code, report = place(*options, text=json.dumps({"tasks": tasks, "files": files}))
    used = Counter()
    for task in tasks if code == 0 else ():
        node = report["nodes"][task["name"]]
        assert node.startswith(report["assignment"][task["name"]])
        used[node] += task["memory_bytes"]
    return report, used


BUSY = {"memory_bytes": 32, "work_s": 30}


@pytest.mark.parametrize(
    ("tasks", "hosts", "expected"),
    [
        ([BUSY, 32, 32, 32], {"eu": [64, 64]}, {"eu0": 64, "eu1": 64}),
        ([BUSY, 32, 32, 32], {"eu": [64], "us": [64]}, {"eu0": 64, "us0": 64}),
        ([BUSY, 32, 22, 21, 21], {"eu": [64, 64]}, {"eu0": 64, "eu1": 64}),
        ([5, 4, 3, 3, 3, 2], {"eu": [11], "us": [9]}, {"eu0": 11, "us0": 9}),
        ([40] * 6, {"eu": [64, 64], "us": [160]}, {"eu0": 40, "eu1": 40, "us0": 160}),
        ([90, 90, 8], {"eu": [8], "us": [180]}, {"eu0": 8, "us0": 180}),
        ([1 << 40], {"eu": [None]}, {"eu0": 1 << 40}),
    ],
    ids=["nodes", "regions", "tight", "tight regions", "gaps", "large tasks", "not stated"],
)
def test_memory_is_a_limit_where_it_is_stated(tmp_path, tasks, hosts, expected):
    assert place_on_hosts(tmp_path, tasks, hosts)[1] == expected


def test_a_region_without_the_memory_passes_on_what_costs_least(tmp_path):
    chain = [{"name": "f", "size_bytes": 7, "writer": at, "readers": [at + 1]} for at in range(39)]
    report, used = place_on_hosts(tmp_path, [10] * 40, {"eu": [55, 55], "us": [999]}, chain)

    assert (report["cross_bytes"], used) == (7, {"eu0": 50, "eu1": 50, "us0": 300})


@pytest.mark.parametrize(
    ("tasks", "message"),
    [
        ([32] * 5, "have 128 bytes; add at least 32"),
        ([40] * 3, "no room for 1 of 3 tasks; add nodes with 40 bytes"),
        ([{"memory_bytes": 40, "region": "eu"}] * 2, "nodes of eu have 64 bytes"),
    ],
)
def test_what_does_not_fit_is_named(tmp_path, tasks, message):
    report, _ = place_on_hosts(tmp_path, tasks, {"eu": [64], "us": [64]})

    assert message in report["error"]["message"]


@pytest.mark.parametrize(
    ("sizes", "edges", "fits"),
    [
        ([6, 6, 6], [(0, 1), (1, 2)], True),
        ([6, 9, 6], [(0, 1), (1, 2)], False),
        ([6, 6, 6], [(0, 1), (1, 0), (1, 2)], False),
        ([1, 1, 6, 6], [(0, 1)], False),
    ],
    ids=["chain", "large task", "cycle", "no order"],
)
def test_only_tasks_in_an_order_may_take_turns(tmp_path, sizes, edges, fits):
    files = [{"name": "f", "size_bytes": 1, "writer": a, "readers": [b]} for a, b in edges]
    report, _ = place_on_hosts(tmp_path, sizes, {"eu": [8]}, files)

    if fits:
        assert "eu0 has 8 bytes of memory, and its tasks need 18" in report["warnings"][0]
    else:
        assert "memory" in report["error"]["message"]


@pytest.mark.parametrize(
    "hosts", [{"eu": [8], "us": [2]}, {"eu": [2], "us": [8, 2]}, {"eu": [8, 6], "us": [6]}]
)
@pytest.mark.parametrize("back_edges", [[], [(1, 0), (7, 6)]], ids=["chain", "cycles"])
def test_small_nodes_do_not_keep_tasks_from_taking_turns(tmp_path, hosts, back_edges):
    edges = [*((at, at + 1) for at in range(7)), *back_edges]
    files = [{"name": "f", "size_bytes": 1, "writer": a, "readers": [b]} for a, b in edges]
    sizes = [4, 4, 7, 7, 7, 7, 4, 4]

    report, _ = place_on_hosts(tmp_path, sizes, hosts, files)

    nodes = [*report["nodes"].values()]
    for group in (*([task] for task in range(8)), *back_edges):
        for node in nodes:
            needed = sum(sizes[task] for task in group if nodes[task] == node)
            assert needed <= hosts[node[:2]][int(node[2])]


def test_a_whole_cycle_shows_its_cost_and_may_be_split():
    edges = "db1 db2 1000\ndb2 db1 1000\ndb1 app1 1000000000\ndb2 app2 1000000000\n"
    _, whole = place(text=edges)
    _, split = place("--split-cycles", text=edges)

    assert (whole["cross_bytes"], whole["whole_cycles_cost_bytes"]) == (2e9, 2e9 - 2_000)
    assert (split["cross_bytes"], split["whole_cycles_cost_bytes"]) == (2_000, 0)


def test_unknown_regions_of_links_and_nodes_are_named(tmp_path):
    path = tmp_path / "sites.json"
    nodes = [{"name": region, "region": region} for region in ("eu", "us", "EU")]
    path.write_text(
        json.dumps({"links": [{"from": "eu", "to": "su", "mbit_s": 8}], "nodes": nodes})
    )
    _, report = place("--regions", "eu,us", "--links", str(path), "--nodes", str(path))

    assert report["warnings"] == [
        "--links: unknown region 'su'; the regions are eu, us",
        "--nodes: unknown region 'EU'; the regions are eu, us",
    ]
