"""Health, metrics, the console and the CLI tell the same story from the same status rows."""

from unittest.mock import AsyncMock

import pytest
from click.testing import CliRunner

from dwcp.cli import main
from dwcp.cli.mirror.status import show_rows
from dwcp.cli.output import console
from dwcp.node.health.mirror import TopicHealth
from dwcp.node.health.service_logs import _unchecked_logs
from streams.mirror.model.topic_rows import no_forecast
from streams.mirror.offset_sync.reports import move_report
from streams.web.console.merging import join_nodes, join_regions
from streams.web.console.recorder import Recorder
from streams.web.mirror.metrics import mirror_metrics
from streams.web.service_log_metrics import service_log_metrics
from tests.harness.console import status
from tests.harness.statuses import STATUS, health

UP = {
    "from": "west",
    "to": "east",
    "topic": "orders",
    "state": "up",
    "cause": "",
    "reason": "",
    "lag_records": 0,
    "lag_s": 0.0,
    "records": 7,
    "partitions": {},
    "warnings": [],
    "stored_age_s": None,
    **no_forecast(),
}
UNKNOWN = UP | {"state": "waiting", "reason": "NoLeader: wait", "lag_records": None, "lag_s": None}


def samples(region, row):
    metrics = mirror_metrics(region, [row])
    return {(s.name, *s.labels.values()): s.value for metric in metrics for s in metric.samples}


def view(*rows_by_second):
    recorder = Recorder("east", 0, 3_600)
    for second, rows in enumerate(rows_by_second, start=1):
        node = status(second, second)
        node["links_out"][0]["copied_bytes"] = second * 5_000
        recorder.observe(second * 1_000, node, {}, {}, {})
        recorder.observe_mirrors(second * 1_000, rows)
    return recorder.view()


@pytest.mark.parametrize(
    ("region", "prefix", "other"),
    [("east", "dwcp_mirror", "west"), ("west", "dwcp_mirror_source", "east")],
)
def test_both_ends_export_state_and_known_lag_only(region, prefix, other):
    assert samples(region, UP)[f"{prefix}_lag_records", other, "orders"] == 0
    unknown = samples(region, UNKNOWN)
    assert unknown[f"{prefix}_state", other, "orders", "waiting"] == 1
    assert not [name for name, *_ in unknown if "lag" in name]


def test_a_waiting_topic_degrades_health():
    row = UNKNOWN | {"warnings": [], "retention_loss_s": None, "side": "target", "cause": ""}
    problems = TopicHealth().problems([row], 0)
    assert health(problems) == {"mirror": ("degraded", "west orders: NoLeader: wait")}


def test_the_overview_shows_the_worst_node_and_no_partial_lag():
    overview = join_regions([join_nodes([view([UP]), view([UP], [UNKNOWN])])])

    mirrors = overview["mirrors"]
    assert (mirrors["topics"], mirrors["troubled"], mirrors["lag_records"]) == (1, 1, None)
    assert mirrors["worst"]["reason"] == "NoLeader: wait"
    assert [event["title"] for event in overview["events"]] == ["Mirror orders is waiting"]


def test_the_overview_does_not_take_a_silent_node_for_a_healthy_one():
    mirrors = join_regions([join_nodes([view([UP])]) | {"silent_nodes": 1}])["mirrors"]

    assert (mirrors["troubled"], mirrors["lag_records"]) == (1, None)


def test_link_savings_count_mirrored_bytes():
    assert view([], [])["links"][0]["raw_bytes"] == 5_100


def test_a_link_that_reconnects_does_not_lag_by_the_whole_log():
    recorder, reconnecting = Recorder("east", 0, 3_600), status(101, 0, "down")
    reconnecting["links_out"][0]["acked"] = {}
    for second, node in enumerate((status(100, 100), reconnecting), start=1):
        recorder.observe(second * 1_000, node, {}, {}, {})

    assert recorder.view()["links"][0]["behind_records"] == 1


def test_the_cli_names_each_partition_with_its_cause():
    partitions = {
        "0": {"cause": "", "reason": "", "warnings": []},
        "1": {"cause": "NoLeader", "reason": "NoLeader: wait", "warnings": []},
        "2": {"cause": "CorruptBatch", "reason": "CorruptBatch: at 5", "warnings": []},
    }
    with console.capture() as capture:
        show_rows([UNKNOWN | {"partitions": partitions}])

    for text in ("unknown", "NoLeader: wait (partition 1)", "CorruptBatch: at 5 (partition 2)"):
        assert text in capture.get()


def test_the_cli_shows_the_delivery_once_a_topic_is_written_without_transactions():
    rows = [UP | {"topic": "history", "transactions": False}, UP | {"transactions": True}]
    with console.capture() as mixed:
        show_rows(rows)
    with console.capture() as usual:
        show_rows(rows[1:])

    words = " ".join(mixed.get().split())
    assert "history west east at least once" in words
    assert "orders west east exactly once" in words
    assert "delivery" not in usual.get()


def test_the_cli_counts_partitions_beyond_the_first_few_of_a_cause():
    partitions = {
        str(p): {
            "state": "waiting",
            "cause": "NoLeader",
            "reason": f"NoLeader: no broker leads orders/{p}",
            "warnings": [],
        }
        for p in range(300)
    }
    partitions["300"] = {
        "state": "waiting",
        "cause": "CorruptBatch",
        "warnings": [],
        "reason": "CorruptBatch: at 5",
    }
    with console.capture() as capture:
        show_rows([UNKNOWN | {"reason": partitions["0"]["reason"], "partitions": partitions}])

    assert capture.get().count("no broker leads") == 3
    for text in ("NoLeader: 297 more partitions", "CorruptBatch: at 5 (partition 300)"):
        assert text in capture.get()


def test_bytes_and_replication_latency_are_exported_for_each_topic():
    exported = samples("east", UP | {"bytes": 70, "timed_records": 7, "latency_sum_s": 1.4})

    assert exported["dwcp_mirror_bytes_total", "west", "orders"] == 70
    assert exported["dwcp_mirror_replication_latency_seconds_sum", "west", "orders"] == 1.4
    assert exported["dwcp_mirror_replication_latency_seconds_count", "west", "orders"] == 7


def run(monkeypatch, module, answer, *words):
    monkeypatch.setattr(f"dwcp.cli.{module}.get_from_all", AsyncMock(return_value=([answer], [])))
    return CliRunner().invoke(main, [*words, "--url=http://127.0.0.1:1"])


WAY = {"from": "west", "to": "east", "reason": "the\nreason"}
MIRROR = {
    "topics": [UP],
    "residency": {"east": {"topics": {}, "key_spaces": {}}},
    "left_out": [],
    "groups_not_synced": [],
    "overrides": [],
    "batch_kernel": {"east": "python"},
    "kafka_limits": {},
}


@pytest.mark.parametrize(
    ("answer", "exit_code"),
    [
        ({}, 0),
        ({"topics": []}, 1),
        ({"topics": [UNKNOWN]}, 1),
        ({"topics": [UP | {"lag_records": None}]}, 1),
        ({"topics": [UP | {"warnings": ["RecordsSkipped: 3"]}]}, 1),
        ({"left_out": [WAY | {"topic": "a", "is_copy": False}]}, 1),
        ({"left_out": [WAY | {"topic": "a", "is_copy": True}]}, 0),
        ({"groups_not_synced": [WAY | {"group": "a\nb", "state": "left out"}]}, 0),
        ({"groups_not_synced": [WAY | {"group": "a\nb", "state": "failed"}]}, 1),
        ({"groups_not_synced": [WAY | {"group": "a\nb", "state": "unknown"}]}, 1),
    ],
)
def test_mirror_status_fails_a_check_only_when_asked(monkeypatch, answer, exit_code):
    plain = run(monkeypatch, "mirror.commands", MIRROR | answer, "mirror", "status")

    assert plain.exit_code == 0
    assert ("the\\nreason" in plain.output) == bool({"left_out", "groups_not_synced"} & {*answer})
    assert "a\nb" not in plain.output
    for options in (["--check"], ["--check", "--json"]):
        checked = run(monkeypatch, "mirror.commands", MIRROR | answer, "mirror", "status", *options)
        assert checked.exit_code == exit_code


def test_both_status_commands_name_the_batch_kernel(monkeypatch):
    node = STATUS | {"batch_kernel": "python"}

    assert "batch kernel: python" in run(monkeypatch, "status", node, "status").output
    assert (
        "in east: python" in run(monkeypatch, "mirror.commands", MIRROR, "mirror", "status").output
    )


@pytest.mark.parametrize(("verdict", "exit_code"), [("ok", 0), ("unknown", 1), ("degraded", 1)])
def test_status_fails_a_check_only_when_asked(monkeypatch, verdict, exit_code):
    answer = {"health": verdict}
    assert run(monkeypatch, "status", STATUS | answer, "status").exit_code == 0
    assert run(monkeypatch, "status", STATUS | answer, "status", "--check").exit_code == exit_code


@pytest.mark.parametrize(("group", "printed"), [("^a --regex --exclude b", "a"), ("a\nb", "a\\nb")])
def test_failover_prints_a_group_s_plain_name_on_one_line(monkeypatch, group, printed):
    report = move_report([], group, "east", "west") | {"moved": False}
    monkeypatch.setattr("dwcp.cli.mirror.groups.post_json", AsyncMock(return_value=report))
    words = ["mirror", "failover", "a", "--to=west", "--dry-run", "--url=http://127.0.0.1:1"]

    problem, outcome = CliRunner().invoke(main, words).stdout.splitlines()
    assert problem.startswith(f"{printed}: west knows")
    assert outcome == f"{printed} stays in east"


UNREAD_LOG = {"log": "raft", "origin": "east", "troubles": [], "regions": {}} | dict.fromkeys(
    ["epoch", "last_index", "snapshot", "superseded_by", "stranded", "ignored_records"]
)
LOG = UNREAD_LOG | {
    "epoch": 3,
    "last_index": 90,
    "snapshot": {"index": 50},
    "stranded": {"epoch": 1, "first_index": 7, "last_index": 8},
    "ignored_records": 4,
    "regions": {"west": {"last_index": 85, "lag_entries": 5}},
}


def log_samples(row):
    found = (sample for metric in service_log_metrics([row]) for sample in metric.samples)
    return {sample.name.removeprefix("dwcp_service_log_"): sample.value for sample in found}


def test_a_service_log_shows_in_metrics_and_status(monkeypatch):
    assert log_samples(LOG) == {
        "epoch": 3,
        "last_index": 90,
        "snapshot_index": 50,
        "stranded_entries": 2,
        "ignored_records": 4,
        "troubles": 0,
        "lag_entries": 5,
        "target_last_index": 85,
    }
    shown = run(monkeypatch, "status", STATUS | {"service_logs": [LOG]}, "status", "--check")
    assert "raft east 3 50 90 4 west: 5 raft: entries 7 to 8" in " ".join(shown.output.split())
    assert shown.exit_code == 0


@pytest.mark.parametrize(
    ("row", "unknown"),
    [
        (
            UNREAD_LOG | {"failover": True},
            {"epoch", "last_index", "snapshot_index", "stranded_entries"},
        ),
        (LOG | {"regions": {"west": {"last_index": None, "lag_entries": None}}}, {"lag_entries"}),
    ],
)
def test_what_is_unknown_of_a_service_log_is_not_zero(monkeypatch, row, unknown):
    assert unknown.isdisjoint(log_samples(row))
    shown = run(monkeypatch, "status", STATUS | {"service_logs": [row]}, "status")
    assert "unknown" in shown.output
    assert [problem.severity for problem in _unchecked_logs([row])] == ["unknown"]
