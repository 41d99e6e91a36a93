"""HTTP routes of the keys by which entities are encrypted.

============================  ==========================================================
route                         answer
============================  ==========================================================
POST /keys/destroy            destroys a subject's keys in all regions: {"subject": "patients/17"};
                              says how many: `keys`, null where the node has no `encryption.keys`,
                              and how many it cannot read: `unread`
POST /keys/rewrap             stores the node's keys, also lost ones, under the newest master key
============================  ==========================================================
"""

import time
from typing import Final

from aiohttp import web

from connectors.encryption import KEYS_TOPIC, Encryption, subject_of
from connectors.log import Log, TopicDescription
from schemas.errors import InvalidChangeError
from streams.topics import SETTINGS, TopicSettings, topic_specs
from streams.web.server.access import json_error
from streams.web.server.body import read_json

_HOUR_S: Final = 3_600
SEGMENT_HOURS: Final = (
    168  # Kafka deletes whole segments, and closes one after a week at the latest
)


def check_subject(subject: object) -> str:
    """Return a subject's id; raises InvalidChangeError."""
    if not isinstance(subject, str) or "/" not in subject or subject_of(subject) != subject:
        raise InvalidChangeError("subject", subject, "write KEY-SPACE/NAME, as patients/17")
    return subject


async def _create_if_deleted(log_: Log) -> None:
    """A restart would create the topic too, but forget the keys."""
    existing = await log_.inspect_topics([KEYS_TOPIC, SETTINGS])
    if KEYS_TOPIC not in existing and isinstance(model := existing.get(SETTINGS), TopicDescription):
        specs = topic_specs(TopicSettings(1, model.replication_factor))
        await log_.create_topics([spec for spec in specs if spec.name == KEYS_TOPIC])


def add_routes(
    app: web.Application, encryption: Encryption | None, log_: Log, retention_hours: int
) -> None:
    """Add the routes.

    Args:
        app: The node's web application.
        encryption: The keys; None: this node has none.
        log_: The region's log.
        retention_hours: Of the state topics.
    """

    async def destroy(request: web.Request) -> web.Response:
        """Answer also when what was not encrypted is gone: that needs no keys."""
        body = await read_json(request)
        subject = check_subject(body.get("subject") if isinstance(body, dict) else None)
        if encryption is None:
            has_topic = await log_.inspect_topics([KEYS_TOPIC])  # not where a node only mirrors
            count, offset = None, 0
            unread = (await log_.end_offsets(KEYS_TOPIC))[0] if has_topic else 0
        else:
            count, offset = await encryption.destroy(subject)
            unread = encryption.read_again()
        gone_s = time.time() + (retention_hours + SEGMENT_HOURS) * _HOUR_S
        return web.json_response(
            {
                "subject": subject,
                "keys": count,
                "unread": unread,
                "offset": offset,
                "gone_by_s": round(gone_s),
            }
        )

    async def rewrap(_: web.Request) -> web.Response:
        if encryption is None:
            return json_error(400, "NoKeys", "this node has no master key: set encryption.keys")
        await _create_if_deleted(log_)
        count = await encryption.rewrap()
        return web.json_response({"keys": count, "unread": encryption.read_again()})

    app.router.add_post("/keys/destroy", destroy)
    app.router.add_post("/keys/rewrap", rewrap)
