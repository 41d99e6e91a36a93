"""The Faust application of a node: its consumer group, its web server, and its tasks.

The node's modules add their agents: `streams.state.agents`, `streams.forecast.agent` and
`streams.placement.agent`.

All topics exist before the app starts: Faust ignores a topic that is missing when it subscribes,
and does not look again for minutes.
"""

import asyncio
import time
from collections import Counter
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from typing import Any, Final

import faust
import structlog

from connectors.kafka.log import REQUEST_TIMEOUT_MS, KafkaLog
from schemas.addresses import url_host
from schemas.errors import DwcpError, OutdatedSiblingError
from schemas.levels import LOWEST_LEVEL, RELEASES
from schemas.safe_text import safe_text
from streams.ownership.assignment import CAPABILITIES, Assignment, Member, Owner
from streams.ownership.io.assignor import SharingAssignor
from streams.worker.batch_delivery import TopicRound
from streams.worker.faust_driver import PromptTransport
from streams.worker.fetch_pace import ROUND_S, FetchPace

log = structlog.get_logger(__name__)

METADATA_MAX_AGE_MS: Final = 30_000  # a topic that is made again is found within it
BODY_BYTES_MAX: Final = 2 << 20
_MEMBERS_CHECK_S: Final = 2.0


@dataclass(frozen=True, slots=True)
class AppSettings:
    """What the Faust app needs to know.

    Attributes:
        group_id: Of the node's consumer group.
        partition_count: How many partitions of each kind that group shares out.
        bootstrap: Kafka's `host:port`, comma-separated.
        data_dir: Folder of Faust's own files.
        web_bind: Address of the web server; web_port its port.
        session_timeout_s: After how long without a heartbeat the group expels a node.
        heartbeat_s: Time between heartbeats; a move begins within it.
        rebalance_timeout_s: How long the group waits for a node in a move.
        round_s: Time between fetches while changes keep coming.
    """

    group_id: str
    partition_count: int
    bootstrap: str
    data_dir: str
    web_bind: str
    web_port: int
    session_timeout_s: float
    heartbeat_s: float
    rebalance_timeout_s: float
    round_s: float = ROUND_S


class AgentMonitor(faust.Monitor):  # type: ignore[misc] # faust is untyped
    """Counts each record of a `TopicRound` as an event, and also counts by agent.

    Faust's counts by topic miss an agent that is fed through a channel.
    """

    def __init__(self) -> None:
        super().__init__()
        self.events_by_agent: Counter[str] = Counter()

    def on_message_in(self, tp: Any, offset: int, message: Any) -> None:
        """Count a message. A round's partitions count as read only when the agent gets to them."""
        if isinstance(round_ := message.value, TopicRound):
            offset = self.tp_read_offsets.get(tp, offset - 1)
            more_count = round_.record_count - 1
            self.messages_received_total += more_count
            self.messages_received_by_topic[tp.topic] += more_count
        super().on_message_in(tp, offset, message)

    def on_stream_event_in(self, tp: Any, offset: int, stream: Any, event: Any) -> Any:
        """Count an event; an agent's streams have its name as their prefix."""
        state = super().on_stream_event_in(tp, offset, stream, event)
        count = getattr(event.value, "record_count", 1)
        self.events_by_agent[stream.prefix] += count
        self.events_total += count - 1
        self.events_by_stream[self.stream_lookup[stream]] += count - 1
        self.events_by_task[self.task_lookup[stream.task_owner]] += count - 1
        return state

    def on_stream_event_out(
        self, tp: Any, offset: int, stream: Any, event: Any, state: Any = None
    ) -> None:
        """Note the run time, as that of one record."""
        super().on_stream_event_out(tp, offset, stream, event, state)
        if state is not None and isinstance(event.value, TopicRound):
            self.events_runtime[-1] /= max(1, event.value.record_count)


def build_app(settings: AppSettings, member: Callable[[], Member], kafka: KafkaLog) -> faust.App:
    """Build the app; `member` returns what the node tells its group whenever it joins."""
    app = faust.App(
        settings.group_id,
        broker=[f"kafka://{address}" for address in settings.bootstrap.split(",")],
        env={},  # Faust lets WEB_PORT and the like override what follows; Kubernetes sets them
        autodiscover=False,
        monitor=AgentMonitor(),
        datadir=settings.data_dir,
        store="memory://",
        topic_disable_leader=True,
        consumer_auto_offset_reset="earliest",
        consumer_metadata_max_age_ms=METADATA_MAX_AGE_MS,
        stream_wait_empty=False,
        # Faust's own defaults hold partitions for a minute after a crash.
        broker_session_timeout=settings.session_timeout_s,
        broker_heartbeat_interval=settings.heartbeat_s,
        broker_rebalance_timeout=settings.rebalance_timeout_s,
        # SyncGroup may last a session, if the group's leader dies. JoinGroup has its own timeout.
        broker_request_timeout=max(REQUEST_TIMEOUT_MS / 1_000, 1.5 * settings.session_timeout_s),
        web_bind=settings.web_bind,
        web_host=url_host(settings.web_bind),
        web_port=settings.web_port,
        web_application_options={"client_max_size": BODY_BYTES_MAX},
        worker_redirect_stdouts=False,
        loghandlers=[],
    )
    app.transport = PromptTransport(app.conf.broker_consumer, app)
    app.transport.assignor = SharingAssignor(member, settings.partition_count)
    app.transport.kafka = kafka
    app.transport.identity = kafka.identity
    app.transport.pace = FetchPace(settings.round_s)
    return app


def subscribe_without_reading(app: faust.App, topic: str) -> None:
    """Let an app without agents join its group: aiokafka joins only with a subscription.

    Members may subscribe to different topics, because the leader of every release assigns only
    the state topics, and only to members that have the state role.
    """
    app.topics.add(app.topic(topic))


def owners(app: faust.App) -> Mapping[int, Owner]:
    """Return who owns each partition, as of the group's last generation."""
    found: Mapping[int, Owner] = app.transport.assignor.owners
    return found


def nodes(app: faust.App) -> Mapping[str, Sequence[Owner]]:
    """Return the members of the group's last generation, by role; empty before the first."""
    by_role: Mapping[str, Sequence[Owner]] = app.transport.assignor.nodes
    return by_role


def members(app: faust.App) -> tuple[Member, ...]:
    """Return all members of the group's last generation; none before the first."""
    assignor: SharingAssignor = app.transport.assignor
    return assignor.members


def departed(app: faust.App) -> list[Owner]:
    """Return the nodes that this one has lately seen drop out of the group."""
    assignor: SharingAssignor = app.transport.assignor
    return assignor.departures.recent(time.monotonic())


def follow_assignment(app: faust.App, listener: Callable[[Assignment], None]) -> None:
    """Call `listener` with an empty assignment now, and after each rebalance that changes it.

    The previous owner of some work may still be running then: writers have to fence it. One
    that is fenced itself asks the assignment's `confirm` before it does so again.

    Beside an outdated member, the assignment counts as empty: see `refuse_outdated_members`.
    """
    current = Assignment(frozenset())
    listener(current)

    async def on_assigned(*_: Any, **__: Any) -> None:
        nonlocal current
        previous, current = current, app.transport.assignor.assignment
        if has_outdated_member(app):
            current = Assignment(frozenset())
        if current != previous:
            listener(current._replace(confirm=app.consumer.confirm_membership))

    app.on_partitions_assigned.connect(on_assigned)


def has_outdated_member(app: faust.App) -> bool:
    """Tell whether the group's last generation has a member below the lowest level."""
    assignor: SharingAssignor = app.transport.assignor
    if any(member.level < LOWEST_LEVEL for member in assignor.members):
        return True
    return bool(assignor.members) and not CAPABILITIES.issubset(assignor.assignment.capabilities)


async def refuse_outdated_members(app: faust.App, fail: Callable[[BaseException], None]) -> None:
    """Call `fail` if the group keeps a member below the lowest level.

    One that was killed amid a rebalance stays a member until its session ends, so wait for that.
    """
    patience_s = 2 * app.conf.broker_session_timeout
    since_s = None
    while True:
        await asyncio.sleep(_MEMBERS_CHECK_S)
        if not has_outdated_member(app):
            since_s = None
            continue
        error = OutdatedSiblingError(
            [member.node for member in members(app)], RELEASES[LOWEST_LEVEL]
        )
        if since_s is None:
            since_s = time.monotonic()
            log.warning("node.outdated_sibling", text=str(error), exits_in_s=patience_s)
        if time.monotonic() - since_s >= patience_s:
            fail(error)
            return


def watch_for_crash(app: faust.App, fail: Callable[[BaseException], None]) -> asyncio.Future[Any]:
    """Call `fail` when a service of a started app crashes; cancel the future to end it."""
    crashed: asyncio.Future[Any] = asyncio.ensure_future(app._crashed.wait())  # noqa: SLF001 - mode has no public way to wait for it
    crashed.add_done_callback(
        lambda done: (
            None
            if done.cancelled()
            else fail(DwcpError(f"a Faust service crashed: {safe_text(app.crash_reason)}"))
        )
    )
    return crashed
