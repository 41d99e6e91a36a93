"""Placement and forecasts on generated inputs, for clones that lack the recorded data sets."""

import gzip
import json
import random

import networkx as nx
from click.testing import CliRunner

from dwcp.cli import main


def run(*arguments):
    result = CliRunner().invoke(main, [*map(str, arguments), "--json"])
    assert result.exit_code == 0, result.output
    return json.loads(result.stdout.splitlines()[-1])


def test_a_mesh_is_cut_far_better_than_by_round_robin(tmp_path):
    mesh = nx.convert_node_labels_to_integers(nx.grid_2d_graph(30, 10), first_label=1)
    lines = [f"{len(mesh)} {mesh.size()}", *(" ".join(map(str, mesh[node])) for node in mesh)]
    path = tmp_path / "mesh.graph.gz"
    path.write_bytes(gzip.compress("\n".join(lines).encode()))

    placement = run("place", "--input", path, "--regions", 3)

    assert len(set(placement["assignment"].values())) == 3
    assert 0 < placement["cross_bytes"] < placement["round_robin_cross_bytes"] / 5


def test_the_forecast_of_a_noisy_link_beats_its_last_value(tmp_path):
    dice = random.Random(1)
    rows = [f"{second},{dice.uniform(50, 150):.1f}" for second in range(600)]
    path = tmp_path / "link.csv"
    path.write_text("\n".join(["t_s,bw_mbps", *rows]))

    summary = run("forecast", "backtest", "--input", path)["summary"]

    accuracy = {
        row["model"]: row["a"]
        for row in summary
        if (row["horizon_s"], row["target"]) == (30, "window")
    }
    assert accuracy["pool"] >= 0.86
    assert accuracy["pool"] >= accuracy["last"] + 0.04
