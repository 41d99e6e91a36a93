"""The operations on the keys by which entities are encrypted."""

from typing import Annotated, Final

from pydantic import AfterValidator, Field

from connectors.encryption import subject_of
from streams.web.api.fields import INTEGER_MAX, Body, Query, Remedy, Unaudited
from streams.web.api.operation import JSON, LINES, Answer, Operation, refusal

_REMEDY: Final = (
    "write KEY-SPACE/NAME, as patients/17. For a table's row whose key has a /, produce a "
    "tombstone to the table's topic in each region that writes it"
)


def _checked_subject(subject: str) -> str:
    if "/" not in subject or subject_of(subject) != subject:
        raise ValueError(_REMEDY)
    return subject


_Subject = Unaudited[Annotated[str, AfterValidator(_checked_subject), Remedy(_REMEDY)]]


class DestroyBody(Body):
    """Whose keys to destroy."""

    subject: _Subject
    erase: bool = False
    """Also store a request that every region deletes the subject's entities and keys"""


class RemainsQuery(Query):
    """Whose data to search for, and for how long."""

    subject: _Subject
    search_s: int = Field(300, ge=0, le=86_400)
    request: str | None = None
    """An erasure of this subject, whose confirmations the search waits for and reports"""
    wait_s: float = Field(30, ge=0, le=INTEGER_MAX)
    """How long to wait for other regions to confirm `request`"""


DESTROY_KEYS: Final = Operation(
    "POST",
    "/keys/destroy",
    'Destroy the keys of a subject in all regions, {"subject": "patients/17"}',
    description="`keys` counts them, or is null without `encryption.keys`. `unread` counts the "
    "keys that the node cannot read. With `erase`, `request` is the id of the stored request. "
    "`gone_by_s` is when this region's "
    "state topics have dropped today's changes, or null if their settings do not tell. "
    "A node that only mirrors stores no request.",
    body=DestroyBody,
    example={"subject": "patients/17"},
)
FIND_REMAINS: Final = Operation(
    "GET",
    "/keys/remains",
    "Search all regions for readable data of a subject",
    description="`readable` lists what was found, and `unsearched` where the node could not look. "
    "`stored_keys` and `unsearched_keys` say the same of the subject's encryption keys, destroyed "
    "or not. A row's `gone_by_s` is when Kafka removes its records; if that is null, `no_date` "
    "says why. A row of keys has `is_unbounded` if its topic may keep even destroyed ones for "
    "ever.\n\n"
    "With `request`, the route first waits for the confirmations, and at least 10 s for "
    "its own region. The answer then has a `token` that covers this region's deletes, and "
    "`regions`. Each of those has a `stage`, a `reason`, and the `consensus_keys` and `locks` "
    "that it has deleted so far. A key with a lease counts as a lock.",
    query=RemainsQuery,
    answers={
        200: Answer(
            text="Empty lines, and then the result or an error",
            media_type=LINES,
            other_media_type=JSON,
        )
    },
)
REWRAP_KEYS: Final = Operation(
    "POST",
    "/keys/rewrap",
    "Re-encrypt this region's keys with the newest master key",
    answers={400: refusal("`NoKeys`")},
)
