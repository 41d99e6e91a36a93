"""The source's end of a session with a target node of release 0.1.0."""

import asyncio
import contextlib
from typing import Any, Final, NoReturn

from connectors.log import TopicPartition
from connectors.retries import Retries
from connectors.timing import now_s
from schemas.registry import Record
from streams.mirror.groups.home_positions import OWN, HomeGroup
from streams.mirror.model import copy_status as status
from streams.mirror.model.problems import Cause
from streams.mirror.offset_sync.exchange import PUSH_S, GroupSender
from streams.mirror.protocol.units import NOTHING
from streams.mirror.source.lag_reporter import LagReporter
from streams.mirror.source.session import MirrorSource
from streams.mirror.source.shipper import Shipper

OTHER_NODES_S: Final = 10.0  # between translations of other nodes' partitions

_REQUESTED: Final[Record] = {
    "is_routed": True,
    "state": status.UP,
    "cause": "",
    "reason": "",
    "warnings": [],
}
_NOT_REQUESTED: Final[Record] = _REQUESTED | {
    "state": status.WAITING,
    "cause": str(Cause.NO_PROGRESS),
    "reason": f"{Cause.NO_PROGRESS}: the target asks for no records: see its status",
}


class _StatelessLagReporter(LagReporter):
    """The target sends no states: all we know is whether it asks for records."""

    def note_request(self, tp: TopicPartition, position: Record) -> None:
        super().note_request(tp, position)
        self._states[tp] = _NOT_REQUESTED if position["offset"] == NOTHING else _REQUESTED

    def _is_wanted(self, _tp: TopicPartition) -> bool:
        return False

    def _report_on(
        self, tp: TopicPartition, position: Record, shipper: Shipper | None, now_ms: int
    ) -> Record | None:
        """The target reads no cause, and would take the lag beside it for certain."""
        report = super()._report_on(tp, position, shipper, now_ms)
        return None if report is None or report["cause"] else report


class _GroupPusher(GroupSender):
    """Pushes group offsets when they change, and when the target asks for them."""

    def __init__(self, *arguments: Any) -> None:
        super().__init__(*arguments)
        self._questions: asyncio.Queue[int] = asyncio.Queue()

    def on_request(self, message: Record) -> None:
        if question := message.get("groups_asked"):
            self._questions.put_nowait(question)

    async def _keep_pushing(self) -> NoReturn:
        at_home, due_s = self._groups.at_home, now_s()
        sent: dict[str, HomeGroup] = {}
        retries = Retries("groups.unknown", is_optional=True)
        while True:
            question = 0
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(PUSH_S):
                    question = await self._questions.get()
            if question or now_s() >= due_s:
                with retries.occasion():
                    await at_home.look(whole_slots=True)
                    retries.clear()
                if retries.error is not None:
                    continue
                due_s = now_s() + OTHER_NODES_S
            groups = _updated(sent, at_home.groups)
            changed = [_record(name, g) for name, g in groups.items() if sent.get(name) != g]
            if question or changed or self._have_homes_changed:
                sent = groups
                self._push(question, changed)


class LegacySource(MirrorSource):
    """Serves a target that sends neither states nor queries."""

    lag_reporter = _StatelessLagReporter
    group_sender = _GroupPusher


def _record(name: str, group: HomeGroup) -> Record:
    """Return a `MirrorGroup`, in which only `has_members` can prevent a failover."""
    has_error = bool(group.error) or any(position.error for position in group.positions.values())
    offsets = [{**origin._asdict(), "offset": offset} for origin, offset in group.offsets.items()]
    return {"group": name, "has_members": group.has_members or has_error, "offsets": offsets}


def _updated(sent: dict[str, HomeGroup], current: dict[str, HomeGroup]) -> dict[str, HomeGroup]:
    """Empty the groups that are gone, and keep the offsets that the last look did not translate."""
    groups = dict.fromkeys(sent, HomeGroup(has_members=False))
    for name, group in current.items():
        if group.protocol == OWN:
            continue
        before = sent.get(name, group).positions
        positions = {
            origin: before.get(origin, position)
            if position.offset is None and not position.error
            else position
            for origin, position in group.positions.items()
        }
        groups[name] = group._replace(positions=positions)
    return groups
