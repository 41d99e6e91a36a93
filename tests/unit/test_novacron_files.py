"""NovaCron's files load, and none of their security settings is ignored.

The files here have the shapes of NovaCron's, with other values.
"""

import pytest
import yaml
from click.testing import CliRunner

from dwcp.cli import main
from dwcp.config.loading import validate
from dwcp.config.region import RegionConfig, flat_settings, load_config
from dwcp.node.workers import worker_config

DEPLOYMENT = """
dwcp:
  enabled: true
  transport: {initial_streams: 48, max_streams: 200, enable_rdma: true, pacing_rate: 5000000}
  compression: {level: 6, enable_dictionary: true, dictionary_update_interval: 2h}
  monitoring: {log_level: warn, prometheus_enabled: true, metrics_port: 9100, enable_tracing: true}
  security:
    enable_tls: true
    enable_mtls: true
    tls_cert_path: /pki/node.crt
    tls_key_path: /pki/node.key
    tls_ca_path: /pki/root.crt
    client_cert_path: /pki/caller.crt
    client_key_path: /pki/caller.key
  performance: {worker_threads: 2, enable_batching: true}
"""
APPLICATION = """
environment: lab
system: {log_level: warn, min_memory: 2GB}
security:
  enabled: true
  zero_trust: true
  mfa_required: true
  secrets: {provider: vault, vault_token: hunter2}
  encryption:
    {algorithm: aes-256-gcm, key_rotation: 7d, enable_at_rest: true, enable_in_transit: true}
  authentication: {provider: oauth2, oauth2_client_secret: hunter2}
database: {host: db, password: hunter2, ssl_mode: require}
network:
  listen_port: 8443
  tls: {enabled: true, cert_file: /pki/api.crt, key_file: /pki/api.key, min_version: "1.3"}
dwcp:
  mode: datacenter
  transport: {send_buffer_size: 8MB, enable_pacing: true, pacing_rate: 2GB}
  compression: {level: high_performance}
  consensus: {enabled: true, algorithm: raft}
api: {rate_limit: {enabled: true}}
"""
CHART = """
replicaCount: 2
securityContext: {runAsNonRoot: true}
dwcp:
  amst: {enabled: true, minStreams: 2, maxStreams: 12, bufferSize: 1MB}
  hde: {enabled: true, compressionLevel: "7", algorithm: zstd, dictSize: 256KB}
  acp: {enabled: false, quorumSize: 2, consensusEngine: raft}
  crdt: {enabled: false, syncInterval: 2s}
  networking: {transport: tcp, encryption: true, compression: true, mtu: 1500}
regions: [{name: north, replicas: 2}]
serviceMesh: {enabled: true, mtls: {mode: STRICT}}
"""
SPECIFICATION = """
dwcp:
  enable_auto_detection: true
  transport:
    multi_stream: {min_streams: 3, auto_tune: true}
    packet_pacing: {enabled: true, rate_limit_mbps: 80}
    congestion_control: {algorithm: reno}
  compression: {delta_encoding: {enabled: true, baseline_interval_sec: 45}}
  partition: {rebalance_interval_sec: 90}
"""
TOKENS = "web: {read_token: {env: READ}, write_token: {env: WRITE}}\n"
ENCRYPTION = "encryption: {keys: keys.json, key_spaces: [vms]}\n"
PLAIN = "link: {plain: true}"
REMOTE = "web: {bind: 192.0.2.1, plain: true, write_token: {env: WRITE}}"
REMOTE_TLS = "web: {bind: 192.0.2.1, tls: {cert: a, key: b, ca: c}}"


def report(text):
    own = {"region": "eu"}
    return validate(RegionConfig, own | yaml.safe_load(text))


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        (
            DEPLOYMENT,
            {
                "link.plain": False,
                "link.tls.ca": "/pki/root.crt",
                "link.tls.cert": "/pki/node.crt",
                "link.tls.key": "/pki/node.key",
                "link.pacing_mbit_s": 40,
                "hde.compression_level": 6,
            },
        ),
        (
            APPLICATION + TOKENS + ENCRYPTION,
            {"link.pacing_mbit_s": 16_000, "link.tls.cert": None},
        ),
        (
            CHART,
            {
                "link.data_streams_min": 2,
                "link.data_streams_max": 12,
                "hde.compression_level": 7,
                "baselines.size_kib": 256,
                "consensus.enabled": False,
                "state.replicated": False,
            },
        ),
        (
            SPECIFICATION,
            {
                "link.data_streams_min": 3,
                "link.pacing_mbit_s": 80,
                "link.congestion_control": "reno",
                "baselines.interval_s": 45,
                "placement.interval_s": 90,
            },
        ),
        ("dwcp: {security: {enable_tls: false, enable_mtls: false}}", {"link.plain": True}),
        ("dwcp:\nnetwork: {enable_tls: false}", {"link.plain": False}),
        ("dwcp: {compression: {level: '22'}}", {"hde.compression_level": 19}),
    ],
    ids=["deployment", "application", "chart", "specification", "plain", "api", "level"],
)
def test_a_file_loads(text, expected):
    found = report(text)

    assert found.problems == []
    assert flat_settings(found.config).items() >= expected.items()
    assert "hunter2" not in str(found.warnings)


@pytest.mark.parametrize(
    ("text", "warning"),
    [
        (DEPLOYMENT, "dwcp.security.client_cert_path has no effect"),
        (DEPLOYMENT, "dwcp.performance has no effect"),
        (APPLICATION, "dwcp.transport.pacing_rate is read as bytes a second: 16,000 Mbit/s"),
        (APPLICATION, "dwcp.compression.level has no effect"),
        (APPLICATION, "database.password, database.ssl_mode, api.rate_limit"),
        (CHART, "and `web`: securityContext"),
        (CHART, "dwcp.amst.bufferSize has no effect"),
        (SPECIFICATION, "dwcp.enable_auto_detection has no effect"),
        ("dwcp: {transport: {warp: {speed: 9}}}", "dwcp.transport.warp has no effect"),
        ("dwcp: {security: {enable_tls: false}}", "links are neither encrypted nor authenticated"),
    ],
    ids=lambda text: text[:30].strip(),
)
def test_what_is_not_taken_as_written_gets_a_warning(text, warning):
    assert warning in "\n".join(report(text).warnings)


@pytest.mark.parametrize(
    ("key", "value", "own"),
    [
        ("dwcp.security.enable_tls", True, PLAIN),
        ("dwcp.security.enable_mtls", True, PLAIN),
        ("dwcp.security.enable_mtls", True, "fallback: {kafka: {us: {bootstrap: 'us:1'}}}"),
        ("dwcp.security.enable_mtls", True, "mirror: {sources: {us: {bootstrap: 'us:1'}}}"),
        ("dwcp.security.client_cert_path", "a", PLAIN),
        ("dwcp.security.enable_auth", True, ""),
        ("dwcp.security.jwt_secret_file", "a", TOKENS),
        ("dwcp.security.pinning", True, ""),
        ("dwcp.networking.encryption", True, PLAIN),
        ("dwcp.transport.tls.enabled", True, PLAIN),
        ("dwcp.transport.tls.ciphers", ["a"], ""),
        ("dwcp.transport.tls.server_name", "a", ""),
        ("dwcp.transport.ssl", True, PLAIN),
        ("dwcp.transport.TLSEnabled", True, PLAIN),
        ("dwcp.transport.protocol", "tls", PLAIN),
        ("dwcp.transport.wireguard", True, PLAIN),
        ("dwcp.transport.rdma.tls", True, PLAIN),
        ("dwcp.networking.mtls", True, PLAIN),
        ("dwcp.networking.transport", "quic", PLAIN),
        ("dwcp.consensus.bft", True, ""),
        ("dwcp.consensus.type", "pbft", ""),
        ("dwcp.mode_config.internet.consensus", "pbft", ""),
        ("network.acl", ["a"], ""),
        ("network.tls.require_client", True, ""),
        ("dwcp.transport.allowedPeers", ["a"], ""),
        ("dwcp.monitoring.basic_auth", True, ""),
        ("dwcp.performance.residency", {"topics": {"a": []}}, ""),
        ("dwcp.consensus.byzantine_tolerance", True, ""),
        ("dwcp.consensus.protocol", "pbft", ""),
        ("dwcp.acp.consensusEngine", "PBFT", ""),
        ("serviceMesh.mtls.mode", "STRICT", PLAIN),
        ("network.enable_tls", True, PLAIN),
        ("network.tls.enabled", True, REMOTE),
        ("network.tls.min_version", "1.3", REMOTE_TLS),
        ("security.mfa_required", True, REMOTE_TLS),
        ("security.authentication", {"provider": "oauth2"}, ""),
        ("security.auth_method", "token", ""),
        ("security.trusted_nodes", ["a"], ""),
        ("security.encryption.enable_at_rest", True, ""),
        ("security.encryption.enable_in_transit", True, "kafka: {bootstrap: 'broker:1'}"),
        ("security.enable_encryption", True, "web: {regions: {us: 'http://eu.example.com:1'}}"),
        ("security.encryption.algorithm", "sm4", ""),
        ("security.encryption.key_rotation", "1h", ""),
        ("security.auditing", {"enabled": True}, ""),
    ],
)
def test_a_protection_that_is_not_given_is_refused(key, value, own):
    for name in reversed(key.split(".")):
        value = {name: value}

    (problem,) = report(yaml.safe_dump({"dwcp": None} | value) + own).problems

    assert problem.field == key


@pytest.mark.parametrize(
    ("text", "field"),
    [
        ("dwcp: {state: {replicated: false}}", "dwcp.state"),
        ("dwcp: {consensus: {scopes: {hr: local}}}", "dwcp.consensus.scopes"),
        ("dwcp: {snyc: {enabled: false}}", "dwcp.snyc"),
        ("dwcp: {sync: {enable: false}}", "dwcp.sync.enable"),
        ("dwcp: {sync: false}", "dwcp.sync"),
        ("dwcp: {transport: {pacing_rate: 9Gb}}", "dwcp.transport.pacing_rate"),
        ("dwcp:\nml: {residency: {topics: {a: []}}}", "ml.residency"),
        ("dwcp:\nresidncy: {}", "residncy"),
        ("security: {enable_tls: true}", "security"),
    ],
)
def test_a_slip_is_no_warning(text, field):
    assert [problem.field for problem in report(text).problems] == [field]


def test_a_refusal_shows_no_secret():
    text = APPLICATION.replace("zero_trust", "api_key: hunter2\n  zero_trust")

    assert "hunter2" not in str([str(problem) for problem in report(text).problems])


@pytest.mark.parametrize("setting", ["consensus: {algorithm: byzantine}", "mutual_tls: true"])
def test_only_a_block_that_earlier_releases_loaded_is_warned_instead(setting):
    released = report(f"dwcp: {{{setting}}}\n{PLAIN}")
    later = report(f"dwcp: {{mode: internet, {setting}}}\n{PLAIN}")

    assert released.problems == []
    assert "is not kept" in str(released.warnings)
    assert len(later.problems) == 1


def test_endless_unknown_keys_end_in_one_error():
    found = validate(RegionConfig, {"region": "eu", "dwcp": {f"k{n}": 1 for n in range(50_000)}})

    assert len(found.problems) == 1
    assert len(found.warnings) < 500


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ("dwcp: {transport: {read_timeout: 30s}}", ["a dead link is noticed after 30 s"]),
        ("dwcp: {transport: {readTimeout: 3500ms}}", ["a dead link is noticed after 3.5 s"]),
        ("dwcp: {transport: {write_timeout: 2m}}", ["a stalled TCP stream is noticed after 120 s"]),
        ("dwcp: {transport: {read_timeout: 5s, write_timeout: 1m}}", []),
        ("dwcp: {transport: {read_timeout: 30s}}\nlink: {silence_ms: 9000}", []),
    ],
)
def test_a_timeout_that_changes_when_a_failure_is_noticed_gets_a_warning(text, expected):
    warnings = [warning for warning in report(text).warnings if "is noticed" in warning]

    assert [warning.split(", so ")[1].split(":")[0] for warning in warnings] == expected


DICTIONARY = "dwcp: {compression: {enable_dictionary: true}}\n"
COMPLIANT = """
compliance: true
link: {tls: {ca: a, cert: b, key: c}}
web: {tls: {ca: a, cert: b, key: c}}
kafka: {bootstrap: '127.0.0.1:19092', client: {security_protocol: SSL}}
residency: {key_spaces: {vms: []}}
"""
ARE_BASELINES_AUTOMATIC = {
    DICTIONARY: True,
    DICTIONARY + "baselines: {interval_s: 7}": True,
    DEPLOYMENT: True,
    SPECIFICATION: True,
    "dwcp: {baseline_interval: 5m}": True,
    "dwcp: {compression: {baselineInterval: 5m}}": True,
    "dwcp: {compression: {dictionary: {enabled: true}}}": True,
    "": False,
    "dwcp:": False,
    CHART: False,
    "preset: production\ndwcp: {enabled: true}": False,
    "baselines: {interval_s: 60}": False,
    "dwcp: {compression: {dictionary_update_interval: 2h}}": False,
    "dwcp: {baseline_interval: 0}\nbaselines: {interval_s: 60}": False,
    "dwcp: {compression: {baseline_interval: 5m, enable_dictionary: false}}": False,
    "dwcp: {baseline_interval: 5m, compression: {enable_dictionary: false}}\n"
    "baselines: {interval_s: 60}": False,
    DICTIONARY + "baselines: {interval_s: 0}": False,
    DICTIONARY + "hde: {enabled: false}": False,
    DICTIONARY + COMPLIANT + ENCRYPTION: False,
}


@pytest.mark.parametrize(("text", "expected"), ARE_BASELINES_AUTOMATIC.items())
def test_only_novacrons_keys_make_baselines_automatic(text, expected, tmp_path):
    written, shown = tmp_path / "written.yaml", tmp_path / "shown.yaml"
    written.write_text(f"region: eu\n{text}")
    shown.write_text(load_config(written).model_dump_json(exclude_defaults=True))
    worker = worker_config(load_config(written, bootstrap="127.0.0.1:19093"), 1)

    assert worker.has_automatic_baselines == expected
    assert load_config(written).has_automatic_baselines == expected
    assert load_config(shown).has_automatic_baselines == expected


def test_compliance_says_that_it_keeps_automatic_baselines_off():
    assert "stay off" in str(report(DICTIONARY + COMPLIANT + ENCRYPTION).warnings)
    assert "stay off" not in str(report(COMPLIANT + ENCRYPTION).warnings)


def test_the_diff_shows_automatic_baselines(tmp_path):
    (tmp_path / "eu.yaml").write_text(f"region: eu\n{DICTIONARY}")

    result = CliRunner().invoke(main, ["config", "diff", str(tmp_path / "eu.yaml"), "--json"])

    settings = yaml.safe_load(result.stdout)["settings"]
    assert settings == {"dwcp.compression.enable_dictionary": [False, True]}
