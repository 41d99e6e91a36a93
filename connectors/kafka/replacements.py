"""Ends the wait for a broker that the cluster has replaced.

A machine that dies closes no connections, so its requests would last until their timeout. While a
request or a connection attempt is overdue, another broker is asked twice a second whether the
silent one is still listed, and still has the duty that the request relies on. Otherwise nothing
is asked.

If it has not, the wait ends as a timeout does: the request may have taken effect. Silence alone
ends nothing early, and neither does an answer alone. So a stale answer costs at most a retry of a
request that was overdue anyway.
"""

import asyncio
import contextlib
import contextvars
from collections.abc import Awaitable, Callable, Collection
from functools import partial
from typing import Any, Final

from connectors.kafka.broker_connection import Address, Silence
from connectors.kafka.connections import FAILURES, gather_or_cancel, shared_task
from connectors.kafka.duties import Coordinating, Duty, Leading
from connectors.kafka.protocol.group_requests import FindCoordinator
from connectors.kafka.protocol.topic_ids import TopicQuestion

ASK_S: Final = 0.5  # between two rounds of questions
DUTY_S: Final = 3.0  # of silence, before duties are checked: a live broker reports their loss
DROPPED_MAX: Final = 256


class Replacements:
    """Watches the silent brokers of one client.

    Args:
        ask_others: Sends a request to a broker that, if possible, is none of the given ones.
        on_metadata: Gets each metadata response, and passes its brokers to `note_listed`.
    """

    def __init__(
        self,
        ask_others: Callable[[Collection[Address], Any], Awaitable[Any]],
        on_metadata: Callable[[Any], None],
    ) -> None:
        self._ask_others = ask_others
        self._on_metadata = on_metadata
        self._listed: set[Address] = set()
        self._dropped: list[Address] = []
        self._silences: dict[Callable[[], None], Silence] = {}
        self._asking: asyncio.Future[None] | None = None

    def is_dropped(self, address: Address) -> bool:
        """Tell whether a broker was listed once, and is not now. A load balancer never was."""
        return address in self._dropped

    def note_listed(self, addresses: Collection[Address]) -> None:
        """Take the brokers of a metadata response."""
        known, self._listed = [*self._dropped, *self._listed], {*addresses}
        self._dropped = [address for address in known if address not in self._listed]
        del self._dropped[:-DROPPED_MAX]

    def report(self, silence: Silence) -> None:
        """Have the next round of questions judge a silence."""
        is_broker = silence.address in self._listed or self.is_dropped(silence.address)
        if not is_broker or self._listed == {silence.address}:
            return
        self._silences[silence.give_up] = silence
        if self._asking is None or self._asking.done():
            # In an empty context, so that these answers do not count as the reporter's progress.
            self._asking = contextvars.Context().run(shared_task, self._judge_reports())

    def cancel(self) -> None:
        """Stop the questions in flight."""
        self._silences.clear()
        if self._asking is not None:
            self._asking.cancel()

    async def _judge_reports(self) -> None:
        while self._silences:
            silences, self._silences = [*self._silences.values()], {}
            with contextlib.suppress(*FAILURES):  # a silence that lasts is reported again
                await self._judge(silences)
            await asyncio.sleep(ASK_S)

    async def _judge(self, silences: Collection[Silence]) -> None:
        ask = partial(self._ask_others, {silence.address for silence in silences})
        lasting = [silence for silence in silences if silence.overdue_s >= DUTY_S]
        duties = {silence.duty for silence in lasting}
        topics = {duty.tp[0] for duty in duties if isinstance(duty, Leading)}
        metadata = await ask(TopicQuestion([*topics]))
        if not metadata.brokers:  # that broker is still starting
            return
        self._on_metadata(metadata)
        for silence in silences:
            if self.is_dropped(silence.address):
                silence.give_up()

        holders = _leaders(metadata)
        sought = [duty for duty in duties if isinstance(duty, Coordinating)]
        answers = await gather_or_cancel(ask(FindCoordinator(key, kind)) for kind, key in sought)
        for duty, answer in zip(sought, answers, strict=True):
            if not answer.error_code:
                holders[duty] = answer.node_id
        addresses = {node_id: (host, port) for node_id, host, port, *_ in metadata.brokers}
        for silence in lasting:
            holder = addresses.get(holders.get(silence.duty)) if silence.duty else None
            if holder not in (None, silence.address):
                silence.give_up()


def _leaders(metadata: Any) -> dict[Duty, int]:
    return {
        Leading((topic, partition)): leader
        for _, topic, _, _, rows, *_ in metadata.topics
        for _, partition, leader, *_ in rows
    }
