"""One connector in each kind of file: the same result, and messages in that file's own terms."""

import json
import textwrap
from pathlib import Path

import pytest
import yaml

SETTINGS = {
    "source.cluster.bootstrap.servers": "east:1",
    "target.cluster.bootstrap.servers": "west:1",
    "offset.storage.topic": "positions",
    "topics": "orders",
}
CLASS = {"connector.class": "MirrorSourceConnector"}
LOGIN = {"security.protocol": "SASL_SSL", "sasl.mechanism": "PLAIN"}
JAAS = (
    "org.apache.kafka.common.security.plain.PlainLoginModule required username=a password=s3cret;"
)
STRIMZI = (Path(__file__).with_name("files") / "strimzi-v1.yaml").read_text()


def as_json(settings):
    return json.dumps({"name": 'a": b', "config": CLASS | settings}, indent=1)


def as_properties(settings):
    return "\n".join(map("=".join, (CLASS | settings).items()))


def as_resource(settings, kind="Source", **spec):
    spec |= {"class": f"Mirror{kind}Connector", "tasksMax": 2, "config": settings}
    resource = {"kind": "KafkaConnector", "metadata": {"name": kind}, "spec": spec}
    return f"kind: Secret\n---\n{yaml.safe_dump(resource)}---\n"


def as_config_map(settings):
    file = textwrap.indent(as_properties(settings), "    ")
    return f"kind: ConfigMap\ndata:\n  log4j.properties: a=b\n  source.properties: |\n{file}"


each_form = pytest.mark.parametrize(
    ("form", "prefix"),
    [(as_json, ""), (as_properties, ""), (as_resource, "spec.config."), (as_config_map, "")],
)


def line_with(text, word):
    return text[: text.index(word)].count("\n") + 1


@each_form
def test_the_result_is_the_same_and_a_refusal_names_line_and_key(imported, form, prefix):
    assert imported(form(SETTINGS)).config == imported(json.dumps(CLASS | SETTINGS)).config
    for key in ("replication.factor", "offset.storage.topic"):
        text = form(SETTINGS | {key: "two?"})
        assert imported(text).error.startswith(f"line {line_with(text, 'two?')}: {prefix}{key}: ")


@each_form
@pytest.mark.parametrize("end", ["source", "target"])
def test_adding_the_key_that_a_refusal_asks_for_helps(imported, form, prefix, end):
    settings = SETTINGS | {f"{end}.cluster.{key}": value for key, value in LOGIN.items()}
    key = f"{end}.cluster.sasl.jaas.config"

    assert imported(form(settings)).error.startswith(f"{prefix}{key} is missing")
    assert imported(form(settings | {key: JAAS})).config


def test_strimzi_s_missing_and_replaced_keys_have_its_names(imported):
    resource = yaml.safe_load(STRIMZI)
    target, [mirror] = resource["spec"]["target"], resource["spec"]["mirrors"]
    mirror |= {"topicsBlacklistPattern": "hr", "topicsExcludePattern": "pay"}
    assert "spec.mirrors[0].topicsBlacklistPattern" in imported(json.dumps(resource)).warnings
    target["authentication"] = {"type": "custom", "sasl": True, "config": LOGIN}
    assert "spec.target.authentication.config.sasl.jaas" in imported(json.dumps(resource)).error
    del target["bootstrapServers"]
    assert "spec.target.bootstrapServers is missing" in imported(json.dumps(resource)).error


@pytest.mark.parametrize(
    ("form", "settings", "topic", "warning"),
    [
        (as_json, {}, "positions", ""),
        (as_json, {"offsets.storage.topic": "own"}, "own", "the takeover reads own"),
        (as_json, {"offset.storage.topic": ""}, "connect-offsets", "assumes"),
        (as_resource, {"offset.storage.topic": ""}, "connect-cluster-offsets", "assumes"),
    ],
)
def test_the_offset_topic_is_read_or_openly_assumed(imported, form, settings, topic, warning):
    result = imported(form(SETTINGS | settings))

    assert result.config["mirror"]["topics"][0]["mm2_offsets"] == topic
    assert ("takeover" in result.text.stderr) == bool(warning)
    assert warning in result.text.stderr


def test_a_worker_s_file_is_refused_with_what_to_copy(imported):
    assert "copy its offset.storage.topic" in imported("group.id=a\noffset.storage.topic=b").error


def test_connector_resources_make_one_flow_unless_paused(imported):
    def groups(**spec):
        checkpoint = as_resource({"groups": "billing"}, "Checkpoint", **spec)
        other = as_resource({"key": "s3cret"}, "Other", stray=1)
        return [*imported(as_resource(SETTINGS) + checkpoint + other).config["mirror"]["groups"]]

    assert groups() == ["billing"]
    assert groups(state="stopped") == groups(pause=True) == []
    assert imported(as_resource(SETTINGS, topics="hr")).having("refused") == {"spec.topics"}


def test_a_merged_yaml_key_has_the_line_of_its_anchor(imported):
    text = as_resource(SETTINGS).replace("metadata:", "metadata:\n  x: &x {transforms: drop}")
    text = text.replace("config:", "config:\n    <<: *x")

    assert imported(text).keys["spec.config.transforms"]["line"] == line_with(text, "drop")


def test_a_config_map_s_quoted_file_counts_its_own_lines(imported):
    def config_map(text):
        return json.dumps({"kind": "ConfigMap", "data": {"mm2.properties": text}})

    error = imported(config_map("clusters = A, B\r\ntopics = hr, \\ \r\n pay")).error
    assert error.startswith("mm2.properties: line 2: topics: ")
    assert "a ConfigMap with MirrorMaker's file" in imported(config_map("a = b")).error
