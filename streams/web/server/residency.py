"""Puts to the gate what a node of another region asks for over HTTP."""

import asyncio
from collections.abc import Callable, Collection
from typing import Protocol

from schemas.errors import LogUnavailableError
from schemas.partitioning import key_space_of
from streams import topics
from streams.federation.io.membership import Membership
from streams.security.gate import Content, Entities, Mention, State, Topic
from streams.security.io.lease import LEASE_S
from streams.web.api.operation import Shown
from streams.web.server.call import REGION, Call
from streams.web.server.reasons import RESIDENCY
from streams.web.server.statuses import AnsweredError


class AnswerGate(Protocol):
    """Decides what a web server may tell other regions."""

    @property
    def withholds_entities(self) -> bool:
        """Whether rules keep some of our entities from other regions."""

    def may_mention(self, region: str, entity_id: str, /) -> bool:
        """Tell whether a caller's request for an entity may be passed to a region."""

    async def confirm(self) -> None:
        """Return once the restrictions are recent enough to answer by; raises `LogError`."""

    def check(self, call: Call, writers: Collection[str] = ()) -> None:
        """Refuse a call whose answer could hold what the calling region must not have.

        `writers` are those of the entity that it reads, once they are known.
        """


class ClosedGate:
    """The `AnswerGate` of a server that knows no residency rules. It lets nothing out."""

    withholds_entities = True

    def may_mention(self, _region: str, _entity_id: str, /) -> bool:
        """See `AnswerGate`."""
        return False

    async def confirm(self) -> None:
        """See `AnswerGate`."""

    def check(self, call: Call, writers: Collection[str] = ()) -> None:
        """See `AnswerGate`."""
        del writers
        raise _refused("this server knows no residency rules", call.request.headers[REGION])


class ResidencyGate:
    """The `AnswerGate` of a node.

    Args:
        membership: Has all regions' rules, and the lease.
        copy_refusal: Given a topic and a region, returns why the rules that the topic has
            inherited as a copy keep it from there.
    """

    def __init__(self, membership: Membership, copy_refusal: Callable[[str, str], str]) -> None:
        self._membership = membership
        self._residency = membership.residency
        self._copy_refusal = copy_refusal

    @property
    def withholds_entities(self) -> bool:
        """See `AnswerGate`."""
        return bool(self._residency.key_spaces or self._residency.clear_text)

    def may_mention(self, region: str, entity_id: str) -> bool:
        """See `AnswerGate`."""
        return self._residency.may_mention(region, entity_id)

    async def confirm(self) -> None:
        """See `AnswerGate`."""
        try:
            async with asyncio.timeout(LEASE_S):
                await self._membership.lease.renew()
        except TimeoutError:
            raise LogUnavailableError("this node cannot read its region's restrictions") from None

    def check(self, call: Call, writers: Collection[str] = ()) -> None:
        """See `AnswerGate`."""
        region = call.request.headers[REGION]
        for content in _contents(call):
            if refusal := self.refusal(content, region, writers):
                raise _refused(refusal, region)

    def refusal(self, content: Content, region: str, writers: Collection[str] = ()) -> str:
        """Return why a region must not be shown some content; empty if it may."""
        if isinstance(content, Topic):
            own = self._residency.refusal(content.name, region)
            if text := own or self._copy_refusal(content.name, region):
                return text
        return self._membership.held_refusal(content, region, writers)


def _refused(refusal: str, region: str) -> AnsweredError:
    text = f"{refusal}: the response could contain data that must not be in {region}"
    return AnsweredError(*RESIDENCY, text)


def _contents(call: Call) -> list[Content]:  # noqa: PLR0911 - one for each kind
    match call.operation.shows:
        case Shown.NOTHING:
            return []
        case Shown.MENTIONS:
            return [Mention()]
        case Shown.ENTITIES:
            entity_id = call.path.get("entity")
            return [State.ANY if entity_id is None else Entities(key_space_of(entity_id))]
        case Shown.SERVICE_LOG:
            return [Mention(), Topic(topics.SERVICE_LOGS + call.path["log"])]
        case Shown.TOPIC:
            # The dispatcher checks again after the handler, when the query has been parsed.
            topic = [Topic(call.query.model_dump()["topic"])] if call.is_parsed else []
            return [Mention(), *topic]
        case Shown.KEY_LOG:
            if not call.is_parsed:  # the answer is streamed, so no later check would come
                call.parse()
            source = call.query.model_dump()["source"]
            prefix = f"{source}." if source else ""
            return [State.ANY, Topic(prefix + topics.LOG), Topic(prefix + topics.LOG_SNAPSHOTS)]
        case Shown.PLACEMENTS:
            return [Mention(), Topic(topics.TASKS), Topic(topics.PLACEMENTS)]
