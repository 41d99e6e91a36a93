"""Puts to the gate what a node of another region asks for over HTTP."""

from collections.abc import Collection

from schemas.partitioning import key_space_of
from streams import topics
from streams.security.gate import Content, Entities, Mention, State, Topic
from streams.security.residency import Residency
from streams.web.api.operation import Shown
from streams.web.server.call import REGION, Call
from streams.web.server.statuses import AnsweredError


def check_residency(call: Call, residency: Residency, writers: Collection[str] = ()) -> None:
    """Refuse a call whose answer could hold what the calling region must not have.

    `writers` are those of the entity that it reads, once they are known.
    """
    region = call.request.headers[REGION]
    for content in _contents(call):
        if refusal := residency.held_refusal(content, region, writers):
            text = f"{refusal}: the response could contain data that must not be in {region}"
            raise AnsweredError(403, "Residency", text)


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
