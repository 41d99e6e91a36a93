"""One region's node: a Faust app with its web server, and the modules that are on."""

import asyncio
import contextlib
import socket
import time
from collections.abc import AsyncIterator, Iterable, Iterator
from dataclasses import replace
from functools import partial
from typing import Any, Final

import faust
import structlog
from prometheus_client import CollectorRegistry, ProcessCollector

import dwcp
from connectors.cluster_identity import with_identity
from connectors.kafka.log import KafkaLog
from connectors.supervisor import Supervisor, in_module, running, supervised
from connectors.timing import first_of, wait_for_event
from dwcp.config.region import RegionConfig
from dwcp.node.access import kafka_client, neighbours_of, web_credentials, web_guard
from dwcp.node.app_settings import app_settings, console_settings
from dwcp.node.foundation import build_foundation
from dwcp.node.health.certificates import web_certificate_problems
from dwcp.node.health.credentials import credential_problems, plain_address_problems
from dwcp.node.health.foreign_clusters import foreign_kafka_problems
from dwcp.node.health.headroom import MemoryEstimate, StateShare
from dwcp.node.health.lost_settings import LostSettings
from dwcp.node.health.outages import outages
from dwcp.node.health.readiness import not_ready
from dwcp.node.health.reporters import Reporters
from dwcp.node.health.siblings import SiblingProbe
from dwcp.node.memory import MemoryUse, memory_json, memory_problems
from dwcp.node.mirror import announce_mirror, make_mirror
from dwcp.node.module import Json, Module, Server
from dwcp.node.modules import build_modules, modules_on
from dwcp.node.out_of_memory import exit_if_out_of_memory, guard_tasks
from dwcp.node.own_broker import own_broker
from dwcp.node.partition_count import count_in_use
from dwcp.node.preparation import NODE_TOPICS, make_data_dir, prepare_topics, record_start
from dwcp.node.settings_probe import SettingsProbe
from dwcp.node.status import idle_status
from schemas.addresses import join_address
from schemas.errors import ConfigError
from schemas.kernels import kernel_name
from schemas.levels import OWN_LEVEL
from streams.monitoring.health import Verdict, module_health, task_problems, verdict_of
from streams.monitoring.outages import Standby
from streams.monitoring.problems import NODE, Problem, ProblemKind, Severity
from streams.ownership.assignment import CAPABILITIES, LEVEL, Assignment, Member, Owner
from streams.ownership.namesakes import describe, distinct_name
from streams.web import faust_pages, routes
from streams.web.api.node import AUDIT
from streams.web.api.operation import Answerer
from streams.web.console import Console, Sources
from streams.web.metrics import StatusCollector
from streams.web.modules import add_off_routes
from streams.web.server.audit import Auditor
from streams.web.server.dispatcher import bind, dispatcher_of
from streams.web.server.forwarding import Forwarder
from streams.web.server.residency import ResidencyGate
from streams.worker.app import (
    build_app,
    follow_assignment,
    has_outdated_member,
    members,
    nodes,
    owners,
    refuse_outdated_members,
    watch_for_crash,
)
from streams.worker.faust_credentials import use_credentials
from transport.aio.listening import is_absent_address, listening_remedy
from transport.aio.reloaded import Reloaded, collecting

log = structlog.get_logger(__name__)

MEMORY_S: Final = 5.0  # between measurements, while partitions do not move


class RegionNode:
    """A region's node; `dwcp.node.modules` lists what it is made of.

    Args:
        config: Its configuration.

    Example:
        await RegionNode(load_config(Path("region.yaml"))).run(stop)
    """

    def __init__(self, config: RegionConfig) -> None:
        self._config = config
        self._began = time.monotonic()
        self._is_assigned = False
        self._namesakes: tuple[Owner, ...] = ()
        self._failed: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        self._credentials: dict[str, Reloaded[Any]] = {}
        with collecting(self._credentials):
            client = with_identity(kafka_client(config.kafka))
            self._web_credentials = web_credentials(config.web)
        self._bootstrap: str = client["bootstrap_servers"]
        timeout_ms = round(config.group.transaction_timeout_s * 1_000)
        self._log = KafkaLog(client, transaction_timeout_ms=timeout_ms)
        self._build_modules(client)
        self._guard = web_guard(config, self._web_credentials)
        self._siblings = SiblingProbe(takes_certificates=config.web.tls.ca is not None)
        self._plain_addresses = plain_address_problems(config)
        self._supervisor = Supervisor(self._fail, exit_if_out_of_memory)
        self._reporters = Reporters()
        self._memory_estimate = MemoryEstimate()

    async def run(self, stop: asyncio.Event) -> None:
        """Run until `stop` is set.

        Raises:
            DwcpError: Kafka cannot be had or used, or a part of the node failed.
        """
        config = self._config
        make_data_dir(config)
        async with contextlib.AsyncExitStack() as stack, guard_tasks():
            stack.enter_context(self._supervisor.supervising())
            stack.enter_context(collecting(self._credentials))
            if config.kafka.bootstrap is None:
                await stack.enter_async_context(own_broker(config))
            stack.push_async_callback(self._log.close)
            await self._load_until(stop)
            if stop.is_set():  # joining the group would only interrupt the other nodes
                return
            await stack.enter_async_context(running([self._node.settings.follow]))
            for module in self._modules:
                with in_module(module.health_name):
                    await module.start(stack)
            await stack.enter_async_context(self._app())
            for module in self._modules:
                stack.push_async_callback(module.hand_over)
            await first_of(self._failed, stop.wait())
            for module in reversed(self._modules):
                await module.prepare_stop()
        log.info("stopped", region=config.region)

    @property
    def is_ready(self) -> bool:
        """Whether the group gave us partitions, if only none, and all of them are held."""
        return self._is_assigned and all(module.is_ready for module in self._modules)

    def status(self) -> Json:
        """Return the node's status. Its keys are the same whichever modules are on."""
        memory = memory_json(self._config.memory.budget_mib)
        status = self._status_of(()) | {"memory": memory, "level": self._node.levels.to_json()}
        reported: list[Problem] = []
        for module in self._modules:
            keys, module_problems = module.report()
            status |= keys
            reported += self._reporters.collect(module.health_name, module_problems)
        problems = self._all_problems(reported, memory)
        modules = module_health(problems, modules_on(self._config))
        return {**status, **self._verdict_of(problems), "modules": modules}

    def verdict(self) -> Verdict:
        """Return `health` and `problems` of the status."""
        reported: list[Problem] = []
        for module in self._modules:
            reported += self._reporters.collect(module.health_name, module.problems())
        memory = memory_json(self._config.memory.budget_mib)
        return self._verdict_of(self._all_problems(reported, memory))

    def _verdict_of(self, problems: list[Problem]) -> Verdict:
        verdict = verdict_of(problems)
        silences = (silence for module in self._modules for silence in module.silences())
        found = outages(self._config.region, silences, verdict["problems"], self._standby_for)
        takeovers = [taken for module in self._modules for taken in module.takeovers()]
        return verdict | {"outages": [*found], "takeovers": takeovers}

    def _standby_for(self, region: str) -> Standby:
        standby = Standby()
        for module in self._modules:
            standby |= module.standby_for(region)
        return standby

    def _all_problems(self, reported: Iterable[Problem], memory: MemoryUse) -> list[Problem]:
        """Add the node's own problems to those of the modules that are on."""
        enabled = modules_on(self._config)
        share = self._state_share()
        problems = [*self._reporters.collect(NODE, self._own_problems())]
        problems += memory_problems(memory, share.tombstones_text if share else "")
        if share:
            self._memory_estimate.observe(memory["used_bytes"], share.entity_count)
            problems += self._memory_estimate.problems(memory, share)
        problems += (problem for problem in reported if enabled.get(problem.module, True))
        is_explained = any(problem.kind is ProblemKind.NOT_READY for problem in problems)
        if not (self.is_ready or is_explained):
            holds = any(module.holds_partitions for module in self._modules)
            problems.append(not_ready(problems, has_state=enabled["state"], holds_partitions=holds))
        problems += task_problems(self._supervisor.failures, Severity.DEGRADED, enabled)
        problems += task_problems(self._supervisor.warnings, Severity.WARNING, enabled)
        return list(dict.fromkeys(problems))

    def _own_problems(self) -> Iterator[Problem]:
        yield from foreign_kafka_problems(self._log.identity)
        yield from self._probe.problems()
        yield from self._lost_settings.problems()
        for cause in describe(self._namesakes):
            yield Problem("kafka", ProblemKind.NAME_SHARED, Severity.DEGRADED, cause)
        if self._web_credentials.tls is not None:
            yield from web_certificate_problems(self._web_credentials.tls)
        yield from credential_problems(self._credentials.values())
        yield from self._siblings.problems()
        yield from self._plain_addresses

    def _state_share(self) -> StateShare | None:
        return next(filter(None, (module.state_share() for module in self._modules)), None)

    def _measure_memory(self) -> None:
        if share := self._state_share():
            memory = memory_json(self._config.memory.budget_mib)
            self._memory_estimate.observe(memory["used_bytes"], share.entity_count)

    async def _keep_measuring_memory(self) -> None:
        """Also after each move, because the node may give new partitions away at once."""
        while True:
            self._measure_memory()
            await wait_for_event(self._node.rebalances.next(), MEMORY_S)

    def _build_modules(self, client: Json) -> None:
        self._node = node = build_foundation(self._config, client, self._log, self._fail)
        with collecting(self._credentials):
            # Also while it is off: the topics that it once mirrored keep their origins' rules.
            self._mirror = make_mirror(node)
            self._modules = build_modules(node, self._mirror)
        self._probe = SettingsProbe(self._node.settings)
        self._lost_settings = LostSettings(self._node.settings)

    async def _keep_partition_count(self) -> None:
        state, count = self._config.state, await count_in_use(self._log)
        if count not in (None, state.partition_count):
            log.info("state.partition_count_kept", used=count, configured=state.partition_count)
            state = state.model_copy(update={"partition_count": count})
            self._config = self._config.model_copy(update={"state": state})
            self._build_modules(self._node.client)

    async def _load(self) -> None:
        if self._config.state.keep_partition_count:
            await self._keep_partition_count()
        names = {*NODE_TOPICS, *(name for module in self._modules for name in module.topics)}
        self._node.replication_factor = await prepare_topics(self._config, self._log, names)
        for module in self._modules:
            await module.load()
        await record_start(self._config, self._log)
        await self._node.levels.load()

    async def _load_until(self, stop: asyncio.Event) -> None:
        """Loading may wait long for Kafka, and has nothing to hand over."""
        await first_of(self._load(), stop.wait())

    def _status_of(self, modules: Iterable[Module]) -> Json:
        """Leave out memory and health: they cost too much for the console's look each second."""
        config = self._config
        status = {
            "region": config.region,
            "node": config.node_name,
            "namesakes": [owner._asdict() for owner in self._namesakes],
            "version": dwcp.__version__,
            "batch_kernel": kernel_name().value,
            "is_ready": self.is_ready,
            "uptime_s": round(time.monotonic() - self._began, 1),
            "kafka": self._bootstrap,
            "refused_requests": dict(self._guard.access.refused),
            **idle_status(),
        }
        for module in modules:
            status |= module.status()
        return status

    def _is_serving(self, needs_sources: bool) -> bool:  # noqa: FBT001 - a callback
        if needs_sources and any(module.unverified_sources() for module in self._modules):
            return False
        return self._is_assigned and all(module.is_serving for module in self._modules)

    def _member(self) -> Member:
        config = self._config
        roles = frozenset({f"{LEVEL}{OWN_LEVEL}"})
        member = Member(config.node_name, config.web_url, frozenset(), CAPABILITIES, roles)
        for module in self._modules:
            member = module.announce(member)
        return member

    def _note_namesakes(self, assignment: Assignment) -> None:
        before = self._namesakes
        self._namesakes = assignment.namesakes
        if self._namesakes != before:
            for text in describe(self._namesakes):
                log.warning("node.name_shared", text=text)
        own = Owner(self._config.node_name, self._config.web_url)
        if (own in before) != (own in self._namesakes):
            for module in self._modules:
                module.rename(distinct_name(own, socket.gethostname(), self._namesakes))

    async def _note_levels(self, app: faust.App, *_: object, **__: object) -> None:
        self._node.levels.assign(members(app))

    def _add_console(self, server: Server) -> None:
        config, evicted = self._config, self._node.membership.evicted
        sources = Sources(server.app, config.region, server.status, self.verdict, evicted=evicted)
        for module in self._modules:
            sources = module.add_sources(sources)
        Console(sources, server.forwarder, console_settings(config)).add_to(server.web)

    def _build_server(self) -> Server:
        config, membership = self._config, self._node.membership
        app = build_app(app_settings(config, self._bootstrap), self._member, self._log)
        neighbours = neighbours_of(
            config,
            self._web_credentials,
            partial(owners, app),
            self._node.rebalances,
            partial(nodes, app),
            ResidencyGate(membership, self._mirror.gate.copy_refusal),
        )
        neighbours = replace(neighbours, members=partial(members, app))
        cheap = [module for module in self._modules if module.has_cheap_status]
        server = Server(app, neighbours, Forwarder(neighbours), partial(self._status_of, cheap))
        registry = CollectorRegistry()
        registry.register(StatusCollector(self.status))
        ProcessCollector(registry=registry)
        dispatcher = dispatcher_of(server.web)
        dispatcher.forwarder = server.forwarder
        dispatcher.levels = self._node.levels
        registry.register(dispatcher)
        shown_config = config.model_dump(mode="json")
        routes.add_routes(server.web, self.status, registry, shown_config, self._is_serving)
        faust_pages.add_routes(server.web, app)
        follow_assignment(app, self._note_namesakes)
        app.task(supervised(partial(refuse_outdated_members, app, self._fail)))
        app.on_partitions_assigned.connect(self._note_levels)
        app.task(supervised(self._node.levels.run))
        app.task(supervised(self._probe.run))
        app.task(supervised(self._lost_settings.run))
        if config.state.enabled:
            app.task(supervised(self._keep_measuring_memory))
        if config.web.has_rights or config.web.tls.cert is not None:
            siblings = partial(server.forwarder.siblings, Answerer.ALL_NODES)
            app.task(supervised(partial(self._siblings.run, neighbours, siblings)))
        for module in self._modules:
            with in_module(module.health_name):
                module.routes(server)
        for name, is_on in modules_on(config).items():
            if not is_on:
                add_off_routes(server.web, name)
        announce_mirror(app, self._log, is_enabled=config.mirror.enabled)
        self._add_console(server)
        right_of = self._guard.access.right_of
        dispatcher.auditor = Auditor(
            self._log, config.region, config.node_name, right_of, is_open=not config.web.has_rights
        )
        bind(server.web, AUDIT, dispatcher.auditor.show)
        self._guard.add_to(app.web)
        return server

    @contextlib.asynccontextmanager
    async def _app(self) -> AsyncIterator[None]:
        server = self._build_server()
        app, web = server.app, self._config.web
        use_credentials(app, self._node.client)
        app.on_rebalance_complete.connect(self._on_assigned)
        self._measure_memory()  # all is imported, and no partition is loaded
        try:
            await app.start()
        except OSError as error:
            field = "web.bind" if is_absent_address(error) else "web.port"
            address = join_address(web.bind, web.port)
            raise ConfigError(field, address, listening_remedy(error)) from error
        crashed = watch_for_crash(app, self._fail)
        try:
            yield
        finally:
            crashed.cancel()
            await app.stop()
            await server.forwarder.close()

    async def _on_assigned(self, app: faust.App, **_: Any) -> None:
        if not (self._is_assigned or has_outdated_member(app)):
            self._is_assigned = True
            log.info("joined", region=self._config.region, web=self._config.web.port)

    def _fail(self, error: BaseException) -> None:
        exit_if_out_of_memory(error)
        if not self._failed.done():
            self._failed.set_exception(error)
