"""A configuration is refused by field, value and remedy, or means what it says."""

import re
from pathlib import Path
from typing import Any

import pytest

from dwcp.config.original_keys import ORIGINAL_KEYS
from dwcp.config.region import RegionConfig, flat_settings, load_config, parse_config
from schemas.errors import ConfigError

Json = dict[str, Any]


def with_fields(**fields: Any) -> Json:
    return {"region": "eu-west", **fields}


ADDRESS = "write host:port, the port 1 to 65535, an IPv6 address in brackets"
REGION = "a region is named by 1-63 of a-z, 0-9 and inner hyphens"
UNKNOWN = "there is no such field: correct its name or remove it"

PLAIN = {"plain": True}

REFUSED: dict[str, tuple[Json, str, Any, str]] = {
    "no region": ({}, "region", None, "this field is required"),
    "empty region": ({"region": ""}, "region", "", REGION),
    "region in capitals": ({"region": "EU-West"}, "region", "EU-West", REGION),
    "region too long": ({"region": "x" * 64}, "region", "x" * 64, REGION),
    "region ends in a hyphen": ({"region": "eu-"}, "region", "eu-", REGION),
    "region is a number": ({"region": 5}, "region", 5, "valid string"),
    "unknown field": (with_fields(zzz="x"), "zzz", "x", UNKNOWN),
    "mistyped field": (with_fields(regions="x"), "regions", "x", "did you mean 'region'?"),
    "unknown field below": (with_fields(link={"colour": 1}), "link.colour", 1, UNKNOWN),
    "empty cluster": (with_fields(cluster=""), "cluster", "", "at least 1 character"),
    "data_dir no path": (with_fields(data_dir=5), "data_dir", 5, "not a valid path"),
    "section no mapping": (with_fields(kafka=3), "kafka", 3, "valid dictionary"),
    "token empty": (with_fields(web={"read_token": None}), "web.read_token", "***", "env: NAME"),
    "bootstrap empty": (with_fields(kafka={"bootstrap": ""}), "kafka.bootstrap", "", ADDRESS),
    "bootstrap without port": (
        with_fields(kafka={"bootstrap": "a:1,b"}),
        "kafka.bootstrap",
        "a:1,b",
        ADDRESS,
    ),
    "Kafka port 0": (with_fields(kafka={"port": 0}), "kafka.port", 0, "equal to 1"),
    "Kafka port text": (with_fields(kafka={"port": "x"}), "kafka.port", "x", "valid integer"),
    "client no mapping": (with_fields(kafka={"client": 1}), "kafka.client", 1, "dictionary"),
    "no partitions": (
        with_fields(state={"partition_count": 0}),
        "state.partition_count",
        0,
        "equal to 1",
    ),
    "too many partitions": (
        with_fields(state={"partition_count": 1_025}),
        "state.partition_count",
        1_025,
        "equal to 1024",
    ),
    "no copies": (
        with_fields(state={"replication_factor": 0}),
        "state.replication_factor",
        0,
        "equal to 1",
    ),
    "no retention": (
        with_fields(state={"retention_hours": 0}),
        "state.retention_hours",
        0,
        "equal to 1",
    ),
    "snapshots never": (
        with_fields(state={"snapshot_interval_s": float("inf")}),
        "state.snapshot_interval_s",
        float("inf"),
        "finite number",
    ),
    "listen without port": (with_fields(link={"listen": "h"}), "link.listen", "h", ADDRESS),
    "listen port 0": (with_fields(link={"listen": "h:0"}), "link.listen", "h:0", ADDRESS),
    "listen port high": (
        with_fields(link={"listen": "h:65536"}),
        "link.listen",
        "h:65536",
        ADDRESS,
    ),
    "listen bare IPv6": (with_fields(link={"listen": "::1:70"}), "link.listen", "::1:70", ADDRESS),
    "listen two": (with_fields(link={"listen": "a,b:7"}), "link.listen", "a,b:7", ADDRESS),
    "heartbeat too often": (
        with_fields(link={"heartbeat_ms": 49}),
        "link.heartbeat_ms",
        49,
        "equal to 50",
    ),
    "silence too short": (
        with_fields(link={"heartbeat_ms": 2_000}),
        "link.silence_ms",
        5_000,
        "give at least three times link.heartbeat_ms, 6000",
    ),
    "no credit": (with_fields(link={"credit_mib": 0}), "link.credit_mib", 0, "equal to 1"),
    "level too high": (
        with_fields(hde={"compression_level": 20}),
        "hde.compression_level",
        20,
        "equal to 19",
    ),
    "flush backwards": (with_fields(link={"flush_ms": -1}), "link.flush_ms", -1, "equal to 0"),
    "web port": (with_fields(web={"port": 70_000}), "web.port", 70_000, "equal to 65535"),
    "peers a list": (with_fields(peers=["a"]), "peers", ["a"], "valid dictionary"),
    "peer's name": (with_fields(peers={"US_East": "h:1"}), "peers", "US_East", REGION),
    "peer's address": (with_fields(peers={"us-east": "h"}), "peers.us-east", "h", ADDRESS),
    "a path's address": (
        with_fields(peers={"us-east": ["h:1", "h"]}),
        "peers.us-east",
        ["h:1", "h"],
        ADDRESS,
    ),
    "keys that nobody copies": (
        with_fields(encryption={"keys": "keys.json"}, mirror={"enabled": False}),
        "mirror.enabled",
        False,
        "encryption needs the mirror",
    ),
    "no path": (with_fields(peers={"us-east": []}), "peers.us-east", [], "different ones"),
    "a path twice": (
        with_fields(peers={"us-east": ["h:1", "h:1"]}),
        "peers.us-east",
        ["h:1", "h:1"],
        "different ones",
    ),
    "peers and no word on encryption": (
        with_fields(peers={"us-east": "h:1"}),
        "link.tls",
        None,
        "`dwcp certs init`",
    ),
    "a listener and no word on encryption": (
        with_fields(link={"listen": "127.0.0.1:7400"}),
        "link.tls",
        None,
        "`plain: true`",
    ),
    "encrypted and plain": (
        with_fields(link={"plain": True, "tls": {"ca": "a", "cert": "c", "key": "k"}}),
        "link.plain",
        True,
        "remove it, or link.tls",
    ),
    "a certificate without its key": (
        with_fields(link={"tls": {"ca": "a", "cert": "c"}}),
        "link.tls.key",
        None,
        "all three",
    ),
    "a Raft on loopback without a password": (
        with_fields(consensus={"local": {"listen": "127.0.0.1:7500"}}),
        "consensus.local.password",
        None,
        "could run code",
    ),
    "a web server for all": (
        with_fields(web={"bind": "10.0.0.1"}),
        "web.bind",
        "10.0.0.1",
        "web.read_token and web.write_token",
    ),
    "a web server under a name": (
        with_fields(web={"bind": "node.example.com"}),
        "web.bind",
        "node.example.com",
        "anybody could read",
    ),
    "a server's certificate without its key": (
        with_fields(web={"tls": {"cert": "c"}}),
        "web.tls.key",
        None,
        "cert and key",
    ),
    "a secret in the file itself": (
        with_fields(web={"read_token": "s3cr3t"}),
        "web.read_token",
        "***",
        "",
    ),
    "SASL without a name": (
        with_fields(kafka={"client": {"security_protocol": "SASL_SSL"}}),
        "kafka.client.username",
        "None",
        "SASL wants a name",
    ),
    "SASL without a password": (
        with_fields(kafka={"client": {"security_protocol": "SASL_SSL", "username": "u"}}),
        "kafka.client.password",
        None,
        "env or file",
    ),
    "a password without SASL": (
        with_fields(kafka={"client": {"username": "u", "password": {"env": "P"}}}),
        "kafka.client.security_protocol",
        "PLAINTEXT",
        "`username` needs SASL_SSL or SASL_PLAINTEXT",
    ),
    "an authority without TLS": (
        with_fields(kafka={"client": {"ca": "ca.pem"}}),
        "kafka.client.security_protocol",
        "PLAINTEXT",
        "`ca` needs SSL or SASL_SSL",
    ),
    "a mechanism nobody has": (
        with_fields(kafka={"client": {"sasl_mechanism": "MAGIC"}}),
        "kafka.client.sasl_mechanism",
        "MAGIC",
        "SCRAM-SHA-512",
    ),
    "a password in the file itself": (
        with_fields(kafka={"client": {"password": "s3cr3t"}}),
        "kafka.client.password",
        "***",
        "",
    ),
    "a password by aiokafka's name": (
        with_fields(kafka={"client": {"sasl_plain_password": "s3cr3t"}}),
        "kafka.client.sasl_plain_password",
        "***",
        UNKNOWN,
    ),
    "itself a peer": (
        with_fields(peers={"eu-west": "h:1"}, link={"plain": True}),
        "peers.eu-west",
        "h:1",
        "that is this region itself: remove it",
    ),
    "a schema registry with a password in its address": (
        with_fields(mirror={"schema_registry": {"url": "me:s3cr3t@registry"}}),
        "mirror.schema_registry.url",
        "***",
        "give the name by username",
    ),
    "a schema registry with a name and no password": (
        with_fields(mirror={"schema_registry": {"url": "https://10.0.0.1", "username": "dwcp"}}),
        "mirror.schema_registry.password",
        None,
        "give username and password",
    ),
    "ids of schemas without a registry": (
        with_fields(
            peers={"us-east": "h:1"},
            link={"plain": True},
            mirror={"topics": [{"from": "us-east", "topic": "orders", "schema_ids": True}]},
        ),
        "mirror.schema_registry.url",
        None,
        "name this region's registry",
    ),
}


@pytest.mark.parametrize("case", REFUSED)
def test_a_bad_field_is_named_with_its_value_and_a_remedy(case: str) -> None:
    content, field, value, remedy = REFUSED[case]

    with pytest.raises(ConfigError) as caught:
        parse_config(content)

    assert (caught.value.field, caught.value.value) == (field, value)
    assert remedy in caught.value.remedy
    assert str(caught.value).startswith(f"{field} = {value!r}: ")
    assert "Value error" not in str(caught.value)


def test_every_field_but_the_region_has_a_default() -> None:
    config = parse_config({"region": "eu-west"})

    assert config.node_name == "eu-west-1"
    assert config.kafka.bootstrap is None
    assert config.link.silence_ms >= 3 * config.link.heartbeat_ms


def test_addresses_may_be_names_numbers_or_bracketed() -> None:
    peers = {"a": "link.example:7400", "b": "10.0.0.1:1", "c": "[::1]:65535"}
    link, kafka = PLAIN, {"bootstrap": "k1:9092,[::1]:9092"}
    config = parse_config(with_fields(peers=peers, link=link, kafka=kafka))

    assert config.peers == peers
    assert config.peer_addresses["a"] == ["link.example:7400"]
    assert config.kafka.bootstrap == "k1:9092,[::1]:9092"


def test_a_peer_may_have_several_addresses() -> None:
    config = parse_config(
        with_fields(peers={"us-east": ["a:1", "b:1"], "us-west": "c:1"}, link=PLAIN)
    )

    assert config.peer_addresses == {"us-east": ["a:1", "b:1"], "us-west": ["c:1"]}


def test_the_shared_hash_covers_what_must_be_equal_and_nothing_else() -> None:
    def hash_of(**fields: Any) -> str:
        return parse_config(with_fields(**fields)).shared_hash

    plain = hash_of()

    assert parse_config({"region": "us-east"}).shared_hash == plain
    assert hash_of(node="n", web={"port": 1}, hde={"compression_level": 9}) == plain
    assert hash_of(cluster="other") != plain
    assert hash_of(state={"partition_count": 8}) != plain
    assert hash_of(state={"retention_hours": 1}) != plain


def test_a_configuration_cannot_be_changed_behind_our_back() -> None:
    config = parse_config(with_fields())

    with pytest.raises(ValueError, match="frozen"):
        config.region = "other"  # type: ignore[misc] # that is the point


FILES = {
    "missing": (None, "give a readable file"),
    "not text": (b"region: \xff\xfe", "line 1: not UTF-8"),
    "no YAML": (b"region: [", "invalid YAML"),
    "empty": (b"", "a mapping with at least `region: <name>`"),
    "a list": (b"- region", "a mapping with at least `region: <name>`"),
}


@pytest.mark.parametrize("case", FILES)
def test_a_file_that_cannot_be_read_is_named(case: str, tmp_path: Path) -> None:
    content, remedy = FILES[case]
    path = tmp_path / "region.yaml"
    if content is not None:
        path.write_bytes(content)

    with pytest.raises(ConfigError) as caught:
        load_config(path)

    assert (caught.value.field, caught.value.value) == ("--config", str(path))
    assert remedy in caught.value.remedy


def test_a_file_means_what_it_says(tmp_path: Path) -> None:
    path = tmp_path / "region.yaml"
    path.write_text(
        "region: eu-west\nlink: {listen: '0.0.0.0:7400', plain: true}\npeers: {us-east: 'b:7400'}\n"
    )
    config = load_config(path)

    assert isinstance(config, RegionConfig)
    assert (config.region, config.link.listen) == ("eu-west", "0.0.0.0:7400")
    assert config.peers == {"us-east": "b:7400"}


def test_most_data_streams_are_at_least_the_fewest() -> None:
    with pytest.raises(ConfigError) as caught:
        parse_config(with_fields(link={"data_streams_min": 5, "data_streams_max": 4}))

    assert caught.value.field == "link.data_streams_max"
    assert caught.value.remedy == "give at least link.data_streams_min, 5"


@pytest.mark.parametrize("bind", ["127.0.0.1", "127.1.2.3", "::1", "localhost"])
def test_loopback_needs_no_rights(bind: str) -> None:
    assert not parse_config(with_fields(web={"bind": bind})).web.has_rights


@pytest.mark.parametrize(
    "rights",
    [
        {"read_token": {"env": "T"}, "plain": True},
        {"write_token": {"file": "t"}, "tls": {"cert": "c", "key": "k"}},
        {"tls": {"ca": "a", "cert": "c", "key": "k"}},
    ],
)
def test_elsewhere_some_right_is_enough_to_start(rights: Json) -> None:
    assert parse_config(with_fields(web={"bind": "10.0.0.1", **rights})).web.has_rights


@pytest.mark.parametrize("token", ["read_token", "write_token"])
@pytest.mark.parametrize(
    ("web", "field"),
    [
        ({"bind": "*"}, "web.tls"),
        ({"bind": "::"}, "web.tls"),
        ({"bind": "node.example.com"}, "web.tls"),
        ({"advertise": "http://10.0.0.1:80"}, "web.advertise"),
        ({"regions": {"us": "HTTP://us"}, "tls": {"cert": "c", "key": "k"}}, "web.regions.us"),
    ],
)
def test_tokens_cross_a_network_in_clear_text_only_by_choice(
    token: str, web: Json, field: str
) -> None:
    web = web | {token: {"env": "T"}}

    with pytest.raises(ConfigError, match=r"web\.plain: true") as caught:
        parse_config(with_fields(web=web))

    assert caught.value.field == field
    assert parse_config(with_fields(web=web | {"plain": True})).web.plain


@pytest.mark.parametrize("url", ["http://localhost:1", "http://[::1]:1", "https://us.example.com"])
def test_tokens_need_no_choice_on_loopback_or_with_tls(url: str) -> None:
    web = {"write_token": {"env": "T"}, "advertise": url, "regions": {"us": url}}

    assert not parse_config(with_fields(web=web)).web.plain


def test_a_token_comes_from_the_environment_or_a_file(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    path = tmp_path / "token"
    path.write_text("f" * 32 + "\n")
    monkeypatch.setenv("DWCP_TEST_TOKEN", "e" * 32)
    tokens = {"read_token": {"file": str(path)}, "write_token": {"env": "DWCP_TEST_TOKEN"}}
    web = parse_config(with_fields(web=tokens)).web

    assert (web.token("read"), web.token("write")) == ("f" * 32, "e" * 32)
    assert parse_config(with_fields()).web.token("read") is None
    assert "e" * 32 not in str(web)


def test_a_token_that_is_none_is_refused(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    short, empty = tmp_path / "short", tmp_path / "empty"
    short.write_text("secret")
    empty.write_text("\n")
    monkeypatch.delenv("DWCP_TEST_TOKEN", raising=False)
    refused: list[tuple[Json, str]] = [
        ({"file": str(short)}, "web.read_token"),
        ({"file": str(empty)}, "web.read_token.file"),
        ({"file": str(tmp_path / "none")}, "web.read_token.file"),
        ({"env": "DWCP_TEST_TOKEN"}, "web.read_token.env"),
        ({"env": "HOME", "file": str(short)}, "web.read_token"),
    ]
    for secret, field in refused:
        web = parse_config(with_fields(web={"read_token": secret})).web
        with pytest.raises(ConfigError) as caught:
            web.token("read")
        assert caught.value.field == field
        assert "secret" not in str(caught.value.value)


def test_a_preset_stands_beneath_what_the_file_says() -> None:
    """Values of the first DWCP: level, threshold, baseline's KiB and seconds, streams, time-out."""
    found = {
        preset: (
            config.hde.compression_level,
            config.hde.bandwidth_threshold,
            config.baselines.size_kib,
            config.baselines.interval_s,
            config.link.data_streams_max,
            config.link.connect_ms,
        )
        for preset in ("default", "production", "multi-region")
        for config in [parse_config(with_fields(preset=preset))]
    }
    own = parse_config(with_fields(preset="production", hde={"compression_level": 1}))

    assert found == {
        "default": (6, 0.6, 100, 300, 4, 30_000),
        "production": (7, 0.5, 256, 180, 8, 20_000),
        "multi-region": (9, 0.4, 100, 120, 16, 30_000),
    }
    assert (own.hde.compression_level, own.hde.bandwidth_threshold) == (1, 0.5)
    with pytest.raises(ConfigError, match="'default', 'production' or 'multi-region'"):
        parse_config(with_fields(preset="fast"))


def test_a_novacron_key_without_its_block_is_refused_with_what_to_write() -> None:
    settings = flat_settings(parse_config(with_fields())).keys()
    sections = {name.rpartition(".")[0] for name in settings}
    for key, remedy in ORIGINAL_KEYS.items():
        section, _, name = key.rpartition(".")
        with pytest.raises(ConfigError) as caught:
            parse_config(with_fields(**({section: {name: 7}} if section else {name: 7})))

        assert caught.value.field == key
        assert caught.value.remedy.endswith(remedy)
        for written in re.findall(r"write `([\w.]+)", remedy):
            assert written in settings | sections
