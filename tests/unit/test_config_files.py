"""Slips in a configuration file are refused or read as meant; none turns a safeguard off."""

import json
from pathlib import Path

import pytest
from click.testing import CliRunner

import streams.worker.app  # noqa: F401 - importing Faust starts a process, which no unit test may do
from dwcp.cli import main
from dwcp.config.region import config_problems, flat_settings, load_config
from dwcp.node.preparation import make_data_dir
from schemas.errors import ConfigError


@pytest.fixture(autouse=True)
def in_empty_folder(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)


def saved(text, region="eu", last_line="data_dir: /var/lib/dwcp"):
    path = Path("region.yaml")
    path.write_text(f"region: {region}\n{text}\n{last_line}\n")
    return path


def messages(text, region="eu"):
    return [str(problem) for problem in config_problems(saved(text, region))]


def dwcp(*words):
    result = CliRunner().invoke(main, [*map(str, words), "--json"])
    assert result.exit_code == 0, result.output
    return json.loads(result.stdout)


@pytest.mark.parametrize(
    "name", ["hr/", "/hr", "hr/*", "hr/1", "h*", "hr,pay", "hr ", "h\u200br", "“hr”", ""]
)
def test_a_key_space_that_cannot_match_is_refused_in_every_rule(name):
    dwcp("keys", "new", "keys.json")
    quoted = json.dumps(name)
    text = f"""
residency: {{key_spaces: {{{quoted}: []}}}}
encryption: {{keys: keys.json, key_spaces: [{quoted}]}}
consensus: {{scopes: {{{quoted}: local}}}}"""

    assert [problem.value for problem in config_problems(saved(text))] == [name] * 3


@pytest.mark.parametrize(
    "name", ["a,b", "a b", "a|b", "^a", "a/", ".*", "a[", "é", "a" * 250, "dwcp.state"]
)
def test_a_topic_rule_that_cannot_match_is_refused(name):
    (message,) = messages(f"residency: {{topics: {{'{name}': []}}}}")

    assert message.startswith(f"residency.topics = '{name}'")


@pytest.mark.parametrize(
    ("text", "cause"),
    [
        (
            "residency: {topics: {a: []}}\nresidency: {}",
            "line 3: 'residency' is also set on line 2",
        ),
        ("residency:\n topics:\n  1: []\n  '1': [us]", "line 5: '1' is also set on line 4"),
        ("residency: {topics: {a: }}", "or [] for none"),
        ("---\nresidency: {}", "line 3: a second document"),
        ("node: 2031-13-01", "line 2: not a valid timestamp"),
        ("node: &a [*a]", "line 2: this alias"),
        ("web:\n\tport: 1", "line 3: YAML takes spaces"),
        ("kafak: {client: {password: hunter2}}", "{'password': '***'}"),
        ("dwcp: {data_stream: 4}", "did you mean 'data_streams'"),
        ("dwcp: {baseline_interval: 5}", "with its unit"),
        ("dwcp: {compression_level: 99}", "set by dwcp.compression_level"),
        ("dwcp: {tls_enabled: true}\nlink: {plain: true}", "contradicts link.plain"),
    ],
)
def test_a_slip_gives_one_message(text, cause):
    (message,) = messages(text)

    assert cause in message


@pytest.mark.parametrize(
    ("text", "setting", "value"),
    [
        ("peers:\nlink:\n  tls:\npreset: production", "link.data_streams_max", 8),
        ("kafka: {bootstrap: 'a:1, b:2'}", "kafka.bootstrap", "a:1,b:2"),
        ("kafka: {bootstrap: ['a:1', 'b:2']}", "kafka.bootstrap", "a:1,b:2"),
        ("web: {port: 07000}\n---", "web.port", 7000),
        ("node: a\nnode: a", "node", "a"),
        ("web: {<<: {port: 1}, port: 2}", "web.port", 2),
        (
            "residency: {topics: {no: &n [], 'a[0-9]*': *n}}",
            "residency.topics",
            {"no": [], "a[0-9]*": []},
        ),
        ("dwcp: {dictionary_size: 65536}", "baselines.size_kib", 64),
        ("dwcp: {baseline_interval: 1m30s}", "baselines.interval_s", 90),
        ("dwcp: {data_streams: 8, amst_enabled: false}", "link.data_streams_max", 1),
        ("dwcp: {transport: {max_streams: 256}}", "link.data_streams_max", 16),
        ("dwcp:\ncompression: {level: 3}", "hde.compression_level", 9),
        ("dwcp: {compression_level: 9}\nhde: {compression_level: 1}", "hde.compression_level", 1),
    ],
)
def test_a_plain_meaning_is_taken(text, setting, value):
    assert flat_settings(load_config(saved(text, last_line="")))[setting] == value


def test_an_invalid_value_hides_no_other_error_and_causes_none():
    text = """node: a
node: b
peers: {us: nowhere, ap: 'h:1'}
link: {flush_ms: soon, heartbeat_ms: 9000}
mirror: {topics: [{from: us, topic: a}, {topic: b}], schema_registry: {url: x}}"""

    assert {problem.field for problem in config_problems(saved(text, "EU"))} == {
        *("--config", "region", "peers.us", "link.flush_ms", "link.silence_ms", "link.tls"),
        *("mirror.topics.1.from", "mirror.schema_registry.url"),
    }


def test_keys_without_effect_and_doubtful_patterns_are_warnings():
    text = "dwcp: {max_retries: 3}\nmirror: {groups: {'.*': eu}}"

    warnings = dwcp("config", "check", saved(text))["warnings"]

    assert [text.split()[0] for text in warnings] == [
        "mirror:",
        "dwcp.max_retries",
    ]


def test_exactly_once_can_be_asked_for_but_not_turned_off():
    (message,) = messages("group: {exactly_once: false}")

    assert "remove it: each change is always applied once" in message
    assert messages("group: {exactly_once: true}") == []


def test_clear_text_can_be_withheld_but_not_only_reported():
    (message,) = messages("encryption: {clear_text: report}")

    assert "remove it: clear text in an encrypted key-space always stays" in message
    assert messages("encryption: {clear_text: withhold}") == []


@pytest.mark.parametrize("state", [{}, {"merge_rules": 2}])
def test_merge_rules_2_need_no_setting(state):
    assert dwcp("config", "check", saved(f"state: {json.dumps(state)}"))["warnings"] == []


@pytest.mark.parametrize("merge_rules", [1, 3])
def test_other_merge_rules_are_refused_with_the_upgrade_step(merge_rules):
    (message,) = messages(f"state: {{merge_rules: {merge_rules}}}")

    assert f"state.merge_rules = {merge_rules}: remove it" in message


def test_admitting_all_regions_is_refused_with_the_upgrade_step():
    (message,) = messages("link: {members_only: false}")

    assert "remove it: only regions that are in `peers`, or have joined, may link" in message


@pytest.mark.parametrize(
    ("text", "said"),
    [
        ("peers: {us: 'us:1'}\nlink: {plain: true}", ""),
        ("link: {plain: true, listen: 'eu:1', members_only: true}", ""),
        ("link: {plain: true, listen: 'eu:1'}", "link.listen is set, but `peers` is empty"),
        (
            "peers: {us: 'us:1'}\nlink: {plain: true}\nfallback: {relays: [us, ap]}",
            "fallback.relays has ap, but `peers` does not",
        ),
    ],
)
def test_a_file_that_expects_links_from_unnamed_regions_is_warned(text, said):
    texts = dwcp("config", "check", saved(text))["warnings"]

    assert [text.partition(":")[0] for text in texts if "may link" in text] == [said] * bool(said)


RAFT = "consensus: {local: {listen: '127.0.0.1:7500', password: {env: RAFT_PASSWORD}}}"


@pytest.mark.parametrize(
    ("text", "field", "folder", "absolute_text"),
    [
        ("", "data_dir", "dwcp-data", "data_dir: PATH"),
        ("data_dir: 'my: data'", "data_dir", "my: data", "data_dir: PATH"),
        (
            f"kafka: {{bootstrap: 'k:1'}}\n{RAFT}",
            "data_dir",
            "dwcp-data",
            f"data_dir: PATH\n{RAFT}",
        ),
        (
            "kafka: {bootstrap: 'k:1'}\nmove: {folder: vms}",
            "move.folder",
            "vms",
            "kafka: {bootstrap: 'k:1'}\nmove: {folder: PATH}",
        ),
    ],
)
def test_a_relative_folder_for_data_is_refused_with_its_present_path(
    text, field, folder, absolute_text
):
    path = saved(text, last_line="")

    (problem,) = config_problems(path)
    with pytest.raises(ConfigError) as refusal:
        make_data_dir(load_config(path))  # which other commands can still read

    assert (problem.field, str(problem)) == (field, str(refusal.value))
    assert not Path(folder).exists()
    pasted = str(problem).rpartition("that is ")[2]
    saved(absolute_text.replace("PATH", pasted), last_line="")
    assert config_problems(path) == []
    assert flat_settings(load_config(path))[field] == str(Path.cwd() / folder)


def test_certificates_and_keys_are_opened():
    dwcp("certs", "init")
    for region in ("eu", "us"):
        dwcp("certs", "issue", "--region", region)
    Path("certs/junk").write_text("junk")

    def link(cert, key):
        return messages(
            f"link: {{tls: {{ca: certs/ca.pem, cert: certs/{cert}, key: certs/{key}}}}}"
        )

    assert link("eu.pem", "eu.key") == []
    assert "not a certificate" in link("junk", "eu.key")[0]
    assert "not a usable private key" in link("eu.pem", "junk")[0]
    assert "give the key of" in link("eu.pem", "us.key")[0]
    assert "`dwcp certs issue`" in link("us.pem", "us.key")[0]
    text = """encryption: {keys: certs/junk}
web: {read_token: {file: certs/junk}}
fallback: {kafka: {us: {bootstrap: 'h:1', client: {security_protocol: SSL, ca: certs/junk}}}}"""
    fields = {problem.field for problem in config_problems(saved(text))}
    assert fields == {"encryption.keys", "web.read_token", "fallback.kafka.us.client.ca"}


def test_a_secret_saved_on_windows_is_the_same_secret():
    Path("token").write_text("t" * 32 + "\r\n", "utf-16")

    assert load_config(saved("web: {read_token: {file: token}}")).web.token("read") == "t" * 32


def test_the_shown_configuration_of_a_lone_region_loads_and_stays_unlinked():
    path = saved("")
    path.write_text(CliRunner().invoke(main, ["config", "show", str(path)]).stdout)

    assert not load_config(path).is_linked


def test_the_shown_configuration_loads_with_the_same_services():
    tokens = "read_token: {env: READ}, write_token: {env: WRITE}"
    services = "reports: {token: {env: A}}, billing: {token: {env: B}, key_spaces: [usage]}"
    path = saved(f"web: {{{tokens}, services: {{{services}}}}}")
    written = load_config(path).web.services
    path.write_text(CliRunner().invoke(main, ["config", "show", str(path)]).stdout)

    assert load_config(path).web.services == written
