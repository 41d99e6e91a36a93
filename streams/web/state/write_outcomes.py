"""What became of each posted change, as the answer to `POST /state`, and read back from one.

An error has `stored`, with the place of each change or null, and `maybe_stored`, the indexes of
changes whose outcome is unknown. If a request of several changes may have stored some, the error is
`OutcomeUnknown` whatever its cause: any other reason lets a client send all of it again. With
an idempotency key that is safe anyway, so a final refusal keeps its status.

If changes were stored without being checked against their entities, `unreviewed` has their indexes.
"""

from collections.abc import Sequence
from http import HTTPStatus
from typing import Any, Final

from schemas.errors import DwcpError, OutcomeUnknownError
from schemas.ids import Dot
from schemas.tokens import join_many, positions_of, read_token, write_token
from streams.state.writes.requests import Failed, Outcomes, WriteRequest, WriteResult
from streams.web.api.state_writes import LogPlace, Written
from streams.web.server.statuses import AnsweredError, status_of

_UNKNOWN: Final = OutcomeUnknownError().reason
# A node gives these before it writes, and then need not list the changes.
_BEFORE_WRITING: Final = ("BodyTooLarge", "ClockTooFar", "InvalidChange", "NotYet")
_LISTED_MAX: Final = 20


def answer_of(request: WriteRequest, result: WriteResult) -> Written:
    """Return the answer; its token covers the request's, what was seen, and the stored changes.

    Raises:
        AnsweredError: Not all changes are acknowledged.
    """
    dots = []
    tokens = {"": result.positions}  # by their text, because a batch mostly shares one
    for index, change in enumerate(request.changes):
        outcome = result.outcomes[index]
        if isinstance(outcome, Failed):
            raise _error_of(result, outcome.error, has_key=bool(request.guards.key))
        dots.append(outcome)
        if change.token:
            tokens[change.written["token"]] = change.token
    token = write_token(join_many([*tokens.values(), positions_of(dots)]))
    answer: Written = {"stored": [*map(_place, dots)], "token": token}
    if result.unreviewed:
        answer["unreviewed"] = sorted(result.unreviewed)
    return answer


def result_in(status: int, body: dict[str, Any], count: int) -> WriteResult:
    """Return what another node's answer says of each of its changes."""
    problem = body.get("error", {"reason": "", "message": ""})
    reason = problem["reason"]
    error = AnsweredError(status, reason, problem["message"].partition(". Of changes 0 to ")[0])
    is_certain = reason in _BEFORE_WRITING or (count == 1 and reason != _UNKNOWN)
    unknown = body.get("maybe_stored", () if is_certain else range(count))
    outcomes: Outcomes = {
        index: Dot(place["region"], place["partition"], place["offset"], place["index"])
        if place
        else Failed(error, index in unknown)
        for index, place in enumerate(body.get("stored") or [None] * count)
    }
    return WriteResult(outcomes, read_token(body.get("token", "")), set(body.get("unreviewed", ())))


def _place(dot: Dot) -> LogPlace:
    region, partition, offset, index = dot
    return {"region": region, "partition": partition, "offset": offset, "index": index}


def _error_of(result: WriteResult, cause: DwcpError, *, has_key: bool) -> AnsweredError:
    stored: list[LogPlace | None] = []
    unknown = []
    for index, outcome in sorted(result.outcomes.items()):
        stored.append(_place(outcome) if isinstance(outcome, Dot) else None)
        if isinstance(outcome, Failed) and _may_be_stored(outcome):
            unknown.append(index)
    done = [index for index, place in enumerate(stored) if place]
    details: dict[str, object] = {"stored": stored, "maybe_stored": unknown}
    if unreviewed := sorted(result.unreviewed.intersection(done)):
        details["unreviewed"] = unreviewed
    status = status_of(cause)
    if len(stored) == 1 or not (unknown or done):
        return AnsweredError(status, cause.reason, str(cause), details)
    # With a key, sending all again is safe, but no use if a change was refused for good.
    is_repeatable = has_key and status == HTTPStatus.SERVICE_UNAVAILABLE
    remedy = "Send all again, with the same key" if is_repeatable else "Send the others again"
    message = (
        f"{cause}. Of changes 0 to {len(stored) - 1}, stored: {_listed(done)}; "
        f"perhaps stored: {_listed(unknown)}. {remedy}"
    )
    if is_repeatable or not has_key:
        return AnsweredError(HTTPStatus.SERVICE_UNAVAILABLE, _UNKNOWN, message, details)
    return AnsweredError(status, cause.reason, message, details)


def _may_be_stored(failed: Failed) -> bool:
    return failed.may_be_stored or isinstance(failed.error, OutcomeUnknownError)


def _listed(numbers: Sequence[int]) -> str:
    more = f" and {len(numbers) - _LISTED_MAX} more" if len(numbers) > _LISTED_MAX else ""
    return ", ".join(map(str, numbers[:_LISTED_MAX])) + more or "none"
