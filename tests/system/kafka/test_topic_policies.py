"""DWCP's own topics on a broker with a create-topic policy, or without some admin requests."""

import shutil
import subprocess
from dataclasses import replace
from types import SimpleNamespace

import pytest
from aiokafka import errors
from aiokafka.protocol.admin import CreateTopicsRequest
from structlog.testing import capture_logs

from connectors.embedded import launch
from connectors.embedded.jars import ensure_jars
from connectors.kafka.admin.topic_risks import risks_of
from connectors.kafka.connections import Connections
from connectors.kafka.log import KafkaLog
from connectors.kafka.protocol.requests import DescribeConfigs, IncrementalAlterConfigs
from connectors.log import TopicSpec
from dwcp.config.region import parse_config
from dwcp.node.preparation import prepare_topics
from schemas.errors import TopicMismatchError
from streams import topics
from streams.consensus.io import topic as consensus
from tests.harness import zookeeper
from tests.harness.kafka import unique_topic
from tests.harness.kafka_versions import jars_of
from tests.harness.regions import new_broker, running
from tests.harness.repository import ROOT

pytestmark = pytest.mark.skipif(not shutil.which("javac"), reason="needs javac")

SPECS = {spec.name: spec for spec in topics.topic_specs(topics.TopicSettings(1))}
HARSH_DEFAULTS = {
    "log.retention.bytes": "1048576",
    "log.cleaner.delete.retention.ms": "1000",
    "log.cleaner.min.compaction.lag.ms": "7200000",
    "message.max.bytes": "500000",
}


@pytest.fixture(scope="module")
def site(tmp_path_factory):
    folder = tmp_path_factory.mktemp("policy")
    (rules := folder / "rules").touch()
    (clients,) = (jar for jar in ensure_jars() if jar.name.startswith("kafka-clients"))
    compiler = ["javac", "-J-XX:TieredStopAtLevel=1", "--release", "17", "-cp", clients]
    subprocess.run([*compiler, "-d", folder, ROOT / "tests/harness/FilePolicy.java"], check=True)
    settings = {"create.topic.policy.class.name": "FilePolicy", "file.policy.rules": str(rules)}
    command = launch.broker_command
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(
            launch,
            "broker_command",
            lambda java, jars, *rest: command(java, [*jars, folder], *rest),
        )
        patch.setattr(zookeeper, "jars_of", lambda version: [*jars_of(version), folder])
        with running(new_broker(folder / "broker", settings | HARSH_DEFAULTS)) as broker:
            patch.undo()
            yield SimpleNamespace(bootstrap=broker.bootstrap, rules=rules)


@pytest.fixture
async def log(site):
    site.rules.write_text("")
    async with KafkaLog({"bootstrap_servers": site.bootstrap}) as log:
        yield log


def like(spec):
    return replace(spec, name=unique_topic(spec.name))


def intercept(monkeypatch, kind, answer):
    """Let `answer(request)` stand in for the broker, unless it returns None."""
    send = Connections.send

    async def sending(self, address, request, *rest):
        answered = answer(request) if isinstance(request, kind) else None
        return answered or await send(self, address, request, *rest)

    monkeypatch.setattr(Connections, "send", sending)


def lacking(_):
    raise errors.UnsupportedVersionError


async def test_a_region_starts_with_what_is_allowed_and_logs_the_cost_of_the_rest(site, log):
    site.rules.write_text(
        "dwcp.* (retention|segment|min|max.compaction|unclean).*\n"
        "dwcp.* max.message.bytes=\\d{8}\n"
        "dwcp.* cleanup.policy=(delete|compact,delete)\n"
        "dwcp.* message.timestamp.(type=CreateTime|after.*)\n"
    )
    config = parse_config({"region": "b", "state": {"partition_count": 1}})
    with pytest.raises(TopicMismatchError, match=r"dwcp.audit cannot do without retention.ms = -1"):
        await prepare_topics(config.model_copy(update={"compliance": True}), log, [topics.AUDIT])

    for is_new in (True, False):
        with capture_logs() as lines:
            await prepare_topics(config, log, SPECS)

        texts = {
            " ".join(line["text"].split()[:3]): line["text"] for line in lines if "text" in line
        }
        audit = texts["dwcp.audit has retention.ms"]
        assert "= 604800000, configured is -1" in audit
        assert audit.endswith("export them in time")
        assert ("POLICY_VIOLATION: not in your plan" in audit) == is_new
        assert "= 8388608, " in texts["dwcp.snapshots has max.message.bytes"]
        assert texts["dwcp.mirror has segment.ms"].endswith("longer to start")
        if is_new:
            assert texts["dwcp.baselines has cleanup.policy"].endswith("do not expire")
    assert SPECS.keys() <= {*await log.list_topics()}


@pytest.mark.parametrize(
    ("spec", "name", "value"),
    [
        (SPECS[topics.MIRROR], "cleanup.policy", "compact"),
        (SPECS[topics.BASELINES], "cleanup.policy", "compact,delete"),
        (SPECS[topics.STATE], "message.timestamp.type", "LogAppendTime"),
    ],
)
async def test_a_needed_setting_is_named_and_its_topic_is_not_created(site, log, spec, name, value):
    site.rules.write_text(f"dwcp.* ({name}|segment.ms)=.*")
    spec = like(spec)

    with pytest.raises(TopicMismatchError) as caught:
        await log.create_topics([spec])

    cause, command = str(caught.value).split("kafka-topics.sh ")
    assert cause.startswith(f"{spec.name} cannot do without {name} = {value}, which Kafka refuses")
    assert f"--config {name}={value}" in command
    assert "segment.ms" not in command
    assert spec.name not in await log.list_topics()


@pytest.mark.parametrize(
    ("refused_ms", "lag_ms"), [(r"(\d{1,7}|1\d{7})", "21600000"), (".*", None)]
)
async def test_erased_data_gets_a_longer_time_where_ours_is_refused(site, log, refused_ms, lag_ms):
    site.rules.write_text(
        f".* max.compaction.lag.ms={refused_ms}\n.* segment.ms=\\d{{1,7}}\n.* min.compaction.*"
    )
    own = [like(SPECS[topics.KEYS]), like(topics.merged_spec(topics.TopicSettings(1)))]
    copy = like(replace(SPECS[topics.KEYS], name="east"))

    await log.create_topics(own)
    await log.create_each([copy])

    for spec in (*own, copy):
        topic = (await log.inspect_topics([spec.name]))[spec.name]
        assert topic.own_settings["segment.ms"] == "14400000"
        assert topic.own_settings.get("max.compaction.lag.ms") == lag_ms
        # The brokers' minimum lag is two hours.
        assert [risk.needed for risk in risks_of(spec, topic)] == ([] if lag_ms else ["7200000"])


async def test_new_topics_inherit_no_unsafe_default(log):
    specs = [*map(like, (*SPECS.values(), topics.merged_spec(topics.TopicSettings(1))))]

    assert await log.create_topics(specs) == []

    for topic in (await log.inspect_topics([spec.name for spec in specs])).values():
        found = topic.effective_settings
        assert found["cleanup.policy"] == "compact" or found["retention.bytes"] == "-1"


@pytest.mark.parametrize(
    "spec", [SPECS[topics.AUDIT], topics.log_specs(1, 1)[0], topics.service_log_spec("dwcp.wal", 1)]
)
async def test_a_refused_retention_is_a_warning(site, log, spec):
    site.rules.write_text("dwcp.* retention.*")
    spec = like(spec)

    warnings = await log.create_topics([spec])

    assert [text.split()[2] for text in warnings] == ["retention.ms", "retention.bytes"]
    topic = (await log.inspect_topics([spec.name]))[spec.name]
    assert [risk.found for risk in risks_of(spec, topic)] == ["1048576", "604800000"]


async def test_consensus_starts_where_the_cluster_chooses_one_replica(log, monkeypatch):
    def one_replica(request):
        request.create_topic_requests = [
            (name, count, 1, (), [*(dict(settings) | {"min.insync.replicas": "1"}).items()])
            for name, count, _, _, settings in request.create_topic_requests
        ]

    intercept(monkeypatch, CreateTopicsRequest, one_replica)
    with capture_logs() as lines:
        await consensus.prepare_topics(log, 1, 3)

    assert lines[0]["text"] == "dwcp.log has 1 copies, 3 are configured"


async def test_a_refused_name_blames_no_setting_and_no_other_topic(site, log):
    refused, other = like(SPECS[topics.MIRROR]), like(SPECS[topics.MIRROR])
    site.rules.write_text(f"{refused.name} .*\ndwcp.* segment.ms=.*")

    results = await log.create_each([refused, other])

    assert "not in your plan; it has 1 partitions and replication factor 1: set" in str(
        results[refused.name]
    )
    assert [*results[other.name]] == ["segment.ms"]


@pytest.mark.parametrize(
    "error", [errors.PolicyViolationError, errors.InvalidReplicationFactorError]
)
async def test_a_policy_gets_more_copies_but_never_fewer(site, log, monkeypatch, error):
    site.rules.write_text("dwcp.* segment.ms=.*")
    created = []

    def only_three(request):  # the one broker then holds them
        name, count, copies, *rest = request.create_topic_requests[0]
        if copies != 3:
            return SimpleNamespace(topic_errors=[(name, error.errno, "3")])
        created.extend([] if request.validate_only else [name])
        request.create_topic_requests = [(name, count, 1, *rest)]
        return None

    intercept(monkeypatch, CreateTopicsRequest, only_three)
    spec = like(SPECS[topics.MIRROR])
    with capture_logs() as lines:
        segment, in_sync = await log.create_topics([spec])
    with pytest.raises(TopicMismatchError, match=r"factor 4: set state.replication_factor"):
        await log.create_topics([replace(like(spec), replication_factor=4)])

    assert created == [spec.name]
    assert "segment.ms" in segment
    assert "min.insync.replicas = 2" in in_sync  # a majority of the three
    assert "Kafka refuses replication factor 1, so new topics get 3" in str(lines)


@pytest.mark.parametrize("error", [errors.NotControllerError, errors.TopicAlreadyExistsError])
async def test_a_new_controller_or_the_end_of_a_deletion_is_waited_for(log, monkeypatch, error):
    name = unique_topic("moved")
    answers = [SimpleNamespace(topic_errors=[(name, error.errno, None)])] * 2
    intercept(monkeypatch, CreateTopicsRequest, lambda _: answers and answers.pop())

    assert await log.create_topics([TopicSpec(name, 1)]) == []
    assert not answers


async def test_without_describe_configs_needed_settings_are_called_unknown(log, monkeypatch):
    intercept(monkeypatch, DescribeConfigs, lacking)
    spec = like(SPECS[topics.MIRROR])

    with capture_logs() as lines:
        warnings = await log.create_topics([spec])

    assert [line["event"] for line in lines] == ["topic.settings_unknown"]
    assert warnings == [
        f"Kafka does not tell cleanup.policy of {spec.name}: make sure that it is compact"
    ]
    description = (await log.inspect_topics([spec.name]))[spec.name]
    assert (description.info.partition_count, description.effective_settings) == (1, {})


async def test_without_incremental_alter_configs_changes_count_as_refused(log, monkeypatch):
    await log.create_topics([spec := TopicSpec(unique_topic("fixed"), 1)])
    intercept(monkeypatch, IncrementalAlterConfigs, lacking)

    refused = await log.alter_topic_settings(spec.name, {"retention.ms": "5"})

    assert "lack IncrementalAlterConfigs" in refused["retention.ms"]
