"""Examines the clusters and flows of a translated configuration, for `dwcp mirror doctor`."""

import contextlib
import itertools
from collections import Counter
from collections.abc import Callable, Iterable, Mapping
from dataclasses import asdict, dataclass, field
from functools import partial
from typing import Any, Final

from connectors.cluster_identity import with_identity
from connectors.kafka.admin.access import Access, named
from connectors.kafka.admin.survey import protocol_release, survey_rights
from connectors.kafka.broker_connection import require_versions
from connectors.kafka.cluster import Cluster
from connectors.kafka.errors import mapped
from connectors.kafka.log import REQUEST_TIMEOUT_MS, KafkaLog
from connectors.regions import region_of
from dwcp.config.region import KafkaConfig, RegionConfig, parse_config
from dwcp.mirrormaker.runner import node_contents
from dwcp.mirrormaker.start_checks import check_coordinators, check_creation, check_own_topics
from dwcp.mirrormaker.translation import Translation
from dwcp.node.access import kafka_client
from dwcp.node.mirror import mirror_settings
from dwcp.node.preparation import NODE_TOPICS, own_access, own_specs
from schemas.access_errors import KafkaAccessError
from schemas.errors import LogError
from streams.mirror.doctor.examination import Examination
from streams.mirror.doctor.preview import Flow
from streams.mirror.doctor.report import Finding, FlowReport, Row
from streams.mirror.doctor.rights import source_rights, target_rights
from streams.mirror.groups.homes import Homes
from streams.mirror.model.problems import Cause, Problem
from streams.mirror.rules.rules import Rules
from streams.mirror.topics.plan import Change, TopicPlan
from streams.security.residency import Residency
from streams.topics import MIRROR, REGION, SETTINGS

RIGHTS_NAMED: Final = 3  # in a finding; `missing_rights` has all


@dataclass(slots=True)
class Report:
    """The command's result, as JSON values. Only `problems` are findings."""

    problems: list[Row] = field(default_factory=list)
    notes: list[str] = field(default_factory=list)
    clusters: list[Row] = field(default_factory=list)
    missing_rights: list[Row] = field(default_factory=list)
    unknown_rights: list[Row] = field(default_factory=list)
    flows: list[Row] = field(default_factory=list)
    changes: list[Row] = field(default_factory=list)
    topics: list[Row] = field(default_factory=list)
    groups: list[Row] = field(default_factory=list)


class _Login:
    """Connections to one cluster, as a source or as a target."""

    def __init__(self, alias: str, kafka: KafkaConfig, *, is_target: bool) -> None:
        client = with_identity(kafka_client(kafka, alias))
        is_anonymous = kafka.client.security_protocol == "PLAINTEXT"
        self.alias, self.is_target, self.bootstrap = alias, is_target, kafka.bootstrap
        self.user = "ANONYMOUS" if is_anonymous else kafka.client.username
        self.log = KafkaLog(client)
        self.cluster = Cluster({"request_timeout_ms": REQUEST_TIMEOUT_MS, **client})
        self.needs: list[Access] = []


class Doctor:
    """One examination of a file.

    Args:
        window: Offsets to compare in each mirror partition; None chooses by their number.
        on_progress: Told a flow's name, how many of its partitions are done, and their number.
        is_read_only: The logins are not meant for `mirror run`, so missing rights are no finding.
    """

    def __init__(
        self,
        translation: Translation,
        window: int | None,
        on_progress: Callable[[str, int, int], None],
        *,
        is_read_only: bool,
    ) -> None:
        self._translation = translation
        self._aliases = {region: alias for alias, region in translation.regions.items()}
        self._window = window
        self._on_progress = on_progress
        self._is_read_only = is_read_only
        self._report = Report()
        self._named: set[tuple[str, str]] = set()  # causes and texts of the report's problems

    async def examine(self, overrides: Mapping[str, Any]) -> Report:
        """Raises ConfigError; a cluster that fails is a finding."""
        translation, report = self._translation, self._report
        report.notes += (f"{s.place}: {s.note}" for s in translation.settings if s.is_warning)
        configs = [*map(parse_config, node_contents(translation, overrides))]
        for alias, config in zip(translation.configs, configs, strict=True):
            target = _Login(alias, config.kafka, is_target=True)
            await self._visit(target, partial(self._examine_target, config, target))
        report.notes = [*dict.fromkeys(report.notes)]
        return report

    async def _visit(self, login: _Login, examine: Callable[[], Any]) -> None:
        """Report a cluster's version, and then the rights that `examine` has found it needs."""
        role = "target" if login.is_target else "source"
        row: Row = {"cluster": login.alias, "role": role, "bootstrap": login.bootstrap}
        row |= {"kafka_at_least": None, "brokers": None}
        self._report.clusters.append(row)
        try:
            with mapped(f"ask {login.bootstrap} for its version"):
                versions = await login.cluster.versions()
                row["kafka_at_least"] = protocol_release(versions)
                row["brokers"] = len(login.cluster.brokers)
                if login.is_target:
                    require_versions(versions)
            await examine()
            limits = login.log.limits(is_target=login.is_target)
            self._report.notes += (f"{login.alias}: {text}" for text in limits)
            await self._check_rights(login)
        except LogError as error:
            self._add(login.alias, Problem.of(error))
        finally:
            await login.log.close()
            await login.cluster.close()

    async def _examine_target(self, config: RegionConfig, target: _Login) -> None:
        settings = mirror_settings(config, {})
        rules = Rules(config.mirror.rules(config.region), settings.always).configured
        residency, homes = Residency.of(config.restrictions), Homes(config.mirror.homes()).all()
        target.needs += (
            access
            for access in own_access(config, NODE_TOPICS)
            if access.kind != "transactional-id" or any(rule.transactions for rule in rules)
        )
        factor = await self._plan_own_topics(config, target)
        uses_transactions = any(rule.transactions for rule in rules)
        obstacles, doubts = await check_coordinators(
            target.cluster, config.group, uses_transactions=uses_transactions
        )
        for text in obstacles:
            self._add(target.alias, Problem(Cause.REFUSED, text))
        self._report.notes += (f"{target.alias}: {text}" for text in doubts)
        first_topic = len(self._report.topics)
        for region, section in config.mirror.sources.items():
            kafka = KafkaConfig(bootstrap=section.bootstrap, client=section.client)
            source = _Login(self._aliases.get(region, region), kafka, is_target=False)
            flow = Flow(region, source.log, target.log, settings, residency, rules, homes, factor)
            await self._visit(source, partial(self._examine_flow, flow, source, target))
        flows_into = Counter(row["target"] for row in self._report.topics[first_topic:])
        for name in (name for name, count in flows_into.items() if count > 1):
            text = f"several flows lead to {name}: the first fills it, and the others stop"
            self._add(target.alias, Problem(Cause.TOPIC_MISMATCH, text))

    async def _plan_own_topics(self, config: RegionConfig, target: _Login) -> int:
        """Return the region's replication factor."""
        existing = await target.log.list_topics()
        specs = await own_specs(config, target.log, NODE_TOPICS, existing)
        plans = [TopicPlan(spec.name, creation=spec) for spec in specs if spec.name not in existing]
        self._add_changes(target, itertools.chain.from_iterable(map(TopicPlan.changes, plans)))
        # By name: Kafka tells nothing about a prefix.
        target.needs = [access for access in target.needs if "CREATE" not in access.operations]
        target.needs += (Access("topic", plan.name, ("CREATE",)) for plan in plans)
        with contextlib.suppress(KafkaAccessError):  # it is among the missing rights
            owner = await region_of(target.log) if REGION in existing else ""
            if owner not in ("", config.region):
                text = f"it belongs to region {owner}: add --region {target.alias}={owner}"
                self._add(target.alias, Problem(Cause.REFUSED, text))
        with contextlib.suppress(KafkaAccessError):
            for text in await check_own_topics(config, target.log, specs, existing):
                self._add(target.alias, Problem(Cause.TOPIC_MISMATCH, text))
        factor = specs[0].replication_factor
        if not self._is_read_only and factor <= len(target.cluster.brokers):
            for text in await check_creation(target.cluster, specs):
                self._add(target.alias, Problem(Cause.TOPIC_MISMATCH, text))
        return factor

    async def _examine_flow(self, flow: Flow, source: _Login, target: _Login) -> None:
        name, examination = f"{source.alias}->{target.alias}", Examination(flow, self._window)
        try:
            await examination.run(partial(self._on_progress, name))
        except LogError as error:
            examination.report.problems.append(Problem.of(error))
        topics = examination.preview.topics
        source.needs += source_rights(topics, examination.report)
        if source.alias in self._translation.configs:  # to find loops, and for a failback
            source.needs += (
                Access("topic", t, ("READ", "DESCRIBE_CONFIGS")) for t in (SETTINGS, MIRROR)
            )
        target.needs += target_rights(flow, topics, examination.report)
        self._add_changes(target, examination.report.changes)
        self._add_flow(name, examination.report)

    async def _check_rights(self, login: _Login) -> None:
        with mapped("ask for our permissions"):
            missing, unknown = await survey_rights(login.cluster, [*dict.fromkeys(login.needs)])
        who = {"cluster": login.alias, "bootstrap": login.bootstrap, "user": login.user}
        self._report.missing_rights += (who | asdict(access) for access in missing)
        self._report.unknown_rights += (who | asdict(access) for access in unknown)
        if missing and not self._is_read_only:
            more = len(missing[RIGHTS_NAMED:])
            text = f"the login lacks {named(missing[:RIGHTS_NAMED])}"
            text += f"; and {more:,} more" if more else ""
            self._add(login.alias, Problem(Finding.MISSING_RIGHT, text))

    def _add_flow(self, name: str, flow: FlowReport) -> None:
        report = self._report
        for problem in sorted({*flow.problems}, key=str):
            self._add(name, problem)
        report.notes += (f"{name}: {text}" for text in flow.notes)
        report.topics += ({"flow": name, **row} for row in flow.topics)
        report.groups += ({"flow": name, **row} for row in flow.groups)
        keys = ("window", "uncovered_topics", "uncovered_groups")
        report.flows.append({"flow": name} | {key: getattr(flow, key) for key in keys})

    def _add_changes(self, target: _Login, changes: Iterable[Change]) -> None:
        """Flows into one target share `heartbeats`."""
        earlier = {*map(repr, self._report.changes)}
        rows = [{"cluster": target.alias, **change._asdict()} for change in changes]
        self._report.changes += (row for row in rows if repr(row) not in earlier)
        factors = (row["new"]["replication_factor"] for row in rows if row["change"] == "topic")
        if (factor := max(factors, default=0)) > (count := len(target.cluster.brokers)):
            text = f"the replication factor of new topics, {factor}, is above its {count} brokers"
            self._add(target.alias, Problem(Cause.TOPIC_MISMATCH, text))

    def _add(self, subject: str, problem: Problem) -> None:
        text = f"{subject}: {problem.text}"
        if (problem.cause, text) not in self._named:  # flows into one target find the same
            self._named.add((problem.cause, text))
            self._report.problems.append({"cause": problem.cause, "text": text})
