"""river and the LSTM as experts of the pool: learning, restarts, training and bad files."""

import json
import math
import subprocess
import sys
from itertools import count

import pytest
from click.testing import CliRunner

from connectors.log import NewRecord
from connectors.memory import MemoryCluster, MemoryLog
from dwcp.cli import main
from dwcp.config.region import parse_config
from schemas.errors import ConfigError
from schemas.registry import encode_event
from streams import topics
from streams.forecast.agent import RIVER_AFTER_SAMPLES, learn, read_history, restore
from streams.forecast.backtest import backtest
from streams.forecast.features import FEATURES
from streams.forecast.links import LinkForecasts
from streams.forecast.models import load_lstm, load_river
from tests.harness.forecasts import link_sample
from tests.harness.releases import SECOND
from tests.harness.upgrade.recorded import RECORDINGS
from transport.amst.capacity import Capacity

WAVE = [(second, 80 + 30 * math.sin(second / 4)) for second in range(900)]


@pytest.fixture
def log():
    cluster = MemoryCluster(lambda: 0)
    for spec in topics.topic_specs(topics.TopicSettings()):
        cluster.create(spec)
    return MemoryLog(cluster)


def node(make_expert=None, model="river"):
    forecasts = LinkForecasts("ams", "ams-1", ["iad"], model)
    forecasts.make_expert = make_expert
    return forecasts


def teach(forecasts, samples):
    return [forecasts.learn(link_sample(*sample)) for sample in samples][-1]


def experts(record):
    return json.loads(record["state"])["experts"]


def python(*arguments):
    done = subprocess.run(
        [sys.executable, "-P", *arguments], capture_output=True, text=True, check=False
    )
    assert done.returncode == 0, done.stderr
    return done.stdout


def test_river_learns_a_pattern_that_averages_miss():
    rows = backtest("wave", WAVE, count().__next__, [load_river()], ["window"])
    error = {row.model: 1 - row.scores.a for row in rows if row.horizon_s == 5}

    assert error["river"] < 0.8 * error["pool"]


def test_importing_a_node_loads_no_model_library():
    node_modules = "dwcp.node.region_node, dwcp.node.modules.forecast, dwcp.node.modules.placement"
    script = f"import sys, {node_modules}, dwcp.cli.forecast; print(*sys.modules)"

    assert not {"river", "onnxruntime", "jax"} & set(python("-c", script).split())


async def test_agent_loads_river_for_a_saturated_link_and_continues_after_a_restart(log):
    before, after = node(), node()
    for second, rate in WAVE[:100]:
        assert (before.make_expert is None) == (second < RIVER_AFTER_SAMPLES)
        await learn(before, link_sample(second, rate), log)
    await restore(after, log)

    kept = experts(teach(after, WAVE[100:101]))  # river is not loaded yet
    await learn(after, link_sample(*WAVE[101]), log)

    assert any(kept["river"]["model"][0])
    assert experts(teach(after, WAVE[102:103])) == kept
    assert after.to_json()["forecasts"][0]["model_weight"] == kept["river"]["weights"][2]


@pytest.mark.parametrize("model", [None, [], [[1.0]] * 4, [["x"] * 20] * 4, [[math.nan] * 20] * 4])
def test_damaged_river_state_costs_only_that_state(model):
    record = teach(node(), WAVE[:50])
    state = json.loads(record["state"]) | {
        "experts": {"river": {"weights": [0.5] * 4, "model": model}}
    }
    restarted = node(load_river())
    restarted.restore([record | {"state": json.dumps(state)}])

    record = teach(restarted, WAVE[50:51])

    assert record["sample_count"] == 51
    assert experts(record)["river"]["model"] == [[0.0] * 20] * 4


def test_a_forecast_that_was_stored_without_experts_continues():
    record = teach(node(load_river()), WAVE[:100])
    state = (RECORDINGS / SECOND / "forecaster.json").read_text()  # after 101 samples
    upgraded = node(load_river())

    assert "experts" not in state
    assert upgraded.restore([record | {"state": state}]) == []
    assert teach(upgraded, WAVE[100:101])["sample_count"] == 102


def test_a_lower_bound_is_shown_as_one_whatever_was_learnt_before():
    forecasts, estimates = node(), {"iad": Capacity(125_000, 125_000, is_lower_bound=True)}

    (link,) = forecasts.to_json(estimates)["forecasts"]
    assert link["is_lower_bound"]
    assert [horizon["lower_mbit_s"] for horizon in link["horizons"]] == [1.0] * 4
    teach(forecasts, WAVE[:1])
    assert forecasts.to_json(estimates)["forecasts"][0]["is_lower_bound"]


async def test_history_holds_the_saturated_seconds(log):
    samples = [link_sample(1, 80.0), link_sample(2, 5.0, is_app_limited=True)]
    await log.append(
        topics.LINKS, 0, [NewRecord(b"iad", encode_event("LinkSample", s)) for s in samples]
    )

    (observation,) = (await read_history(log))["ams/ams-1/iad"]

    assert (observation.rate_mbit_s, observation.rtt_ms) == (80, 84)


@pytest.fixture(scope="module")
def trained(tmp_path_factory):
    """Train in another process: JAX starts threads that would disturb other tests."""
    folder = tmp_path_factory.mktemp("lstm")
    traces, model = folder / "traces.csv", folder / "lstm.onnx"
    traces.write_text("t_s,bw_mbps\n" + "".join(f"{at},{rate}\n" for at, rate in WAVE[:500]))
    options = ("--input", traces, "--output", model, "--epochs", "5", "--json")
    assert "lstm" in json.loads(python("-m", "dwcp", "forecast", "train", *options))["accuracy"]
    return traces, model


def test_trained_lstm_beats_the_pool_on_its_pattern(trained):
    options = ["--input", str(trained[0]), "--model", str(trained[1]), "--json"]
    rows = json.loads(CliRunner().invoke(main, ["forecast", "backtest", *options]).stdout)[
        "summary"
    ]
    error = {r["model"]: 1 - r["a"] for r in rows if (r["horizon_s"], r["target"]) == (5, "window")}

    assert error.keys() == {"pool", "last", "ewma", "river", "lstm"}
    assert error["lstm"] < 0.7 * error["pool"]


def test_configured_lstm_copes_with_features_that_its_training_lacked(trained):
    config = parse_config(
        {"region": "ams", "forecast": {"model": "lstm", "model_path": trained[1]}}
    )

    lstm = teach(node(config.forecast.lstm(), "lstm"), WAVE[:200])["horizons"][0]

    assert lstm["lower_mbit_s"] < lstm["predicted_mbit_s"] < lstm["upper_mbit_s"]
    assert lstm["accuracy"] > teach(node(), WAVE[:200])["horizons"][0]["accuracy"]


@pytest.mark.parametrize(
    ("damage", "reason"),
    [
        (lambda _: b"", "not a valid ONNX"),
        (lambda content: content[:9_999], "not a valid ONNX"),
        (lambda content: content.replace(b"lag_16", b"lag_17"), "not for DWCP's features"),
        (None, "No such file"),
    ],
    ids=["empty", "truncated", "other features", "missing"],
)
def test_bad_model_file_is_refused_with_the_remedy(trained, tmp_path, damage, reason):
    path = tmp_path / "bad.onnx"
    if damage:
        path.write_bytes(damage(trained[1].read_bytes()))

    with pytest.raises(ConfigError, match=f"--model.*bad.onnx.*{reason}.*dwcp forecast train"):
        load_lstm(path, "--model")


@pytest.mark.parametrize(
    ("command", "option", "extra"),
    [("backtest", "--model", "lstm"), ("train", "--output", "train")],
)
def test_missing_extra_is_named(monkeypatch, tmp_path, command, option, extra):
    monkeypatch.setitem(sys.modules, "onnxruntime", None)
    monkeypatch.delitem(sys.modules, "streams.forecast.lstm", raising=False)

    result = CliRunner().invoke(
        main, ["forecast", command, "--input", "x.csv", option, str(tmp_path / "m"), "--json"]
    )

    assert f"pip install '.[{extra}]'" in json.loads(result.stdout)["error"]["message"]


@pytest.mark.parametrize("settings", [{"model": "lstm"}, {"model_path": "lstm.onnx"}])
def test_model_and_path_are_needed_together(settings):
    with pytest.raises(ConfigError, match=r"forecast\.model_path"):
        parse_config({"region": "ams", "forecast": settings})


def test_config_check_opens_the_model(tmp_path):
    path = tmp_path / "region.yaml"
    path.write_text(f"region: ams\nforecast: {{model: lstm, model_path: {path}}}")

    assert (
        "not a valid ONNX"
        in CliRunner().invoke(main, ["config", "check", str(path), "--json"]).stdout
    )


def test_river_learns_a_true_weight_in_full():
    expert = load_river()()
    others = [0.0] * (len(FEATURES) - 1)
    for last in [0.3, -0.2, 0.1, -0.3] * 1_000:
        expert.learn(30, [last, *others], 0.8 * last)

    expert.observe([1.0, *others])

    assert expert.predict(30).residual == pytest.approx(0.8, abs=0.01)
