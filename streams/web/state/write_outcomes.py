"""What became of each posted change, as the answer to `POST /state`, and read back from one.

An error has `stored`, with the place of each change or null, and `maybe_stored`, the indexes of
changes whose outcome is unknown. If a request of several changes may have stored some, the error is
`OutcomeUnknown` whatever its cause: any other reason lets a client send all of it again. With
an idempotency key that is safe anyway, so a final refusal keeps its status.

If changes were stored without being checked against their entities, `unreviewed` has their indexes.
"""

from collections.abc import Collection, Iterable, Sequence
from http import HTTPStatus
from typing import Any, Final, NamedTuple, Self

from aiohttp import web

from schemas.errors import DwcpError
from schemas.ids import Dot
from schemas.tokens import Positions, join_many, positions_of, read_token, write_token
from streams.state.writes.requests import Failed, WriteResult
from streams.web.server.statuses import status_of

_DOT: Final = ("region", "partition", "offset", "index")
_UNKNOWN: Final = "OutcomeUnknown"
# What older releases, which list nothing, answer before they write.
_BEFORE_WRITING: Final = ("BodyTooLarge", "ClockTooFar", "InvalidChange", "NotYet")
_LISTED_MAX: Final = 20


class Failure(NamedTuple):
    """Why a change is not acknowledged."""

    status: int
    reason: str
    message: str
    may_be_stored: bool = False

    @classmethod
    def of(cls, error: DwcpError, *, may_be_stored: bool = False) -> Self:
        """Return that of an error."""
        is_unknown = may_be_stored or error.reason == _UNKNOWN
        return cls(status_of(error), error.reason, str(error), is_unknown)


Outcome = Dot | Failure


class Report(NamedTuple):
    """What became of some changes; see `WriteResult`."""

    outcomes: Sequence[Outcome]
    seen: Positions
    unreviewed: Collection[int] = ()

    @classmethod
    def of(cls, result: WriteResult) -> Self:
        """Return that of this node's changes."""
        outcomes = [_outcome(outcome) for _, outcome in sorted(result.outcomes.items())]
        return cls(outcomes, result.positions, result.unreviewed)

    @classmethod
    def joined(cls, indexes: Iterable[Sequence[int]], reports: Sequence[Self]) -> Self:
        """Return that of a request, given the indexes and the report of each owner's changes."""
        outcomes: dict[int, Outcome] = {}
        unreviewed: list[int] = []
        for own, report in zip(indexes, reports, strict=True):
            outcomes.update(zip(own, report.outcomes, strict=True))
            unreviewed += [own[index] for index in report.unreviewed]
        seen = join_many(report.seen for report in reports)
        return cls([outcomes[index] for index in range(len(outcomes))], seen, unreviewed)


def answer_of(
    report: Report, tokens: Iterable[Positions] = (), *, has_key: bool = False
) -> web.Response:
    """Return the answer; its token covers the request's, what was seen, and the stored changes."""
    outcomes = report.outcomes
    stored = [dict(zip(_DOT, o, strict=True)) if isinstance(o, Dot) else None for o in outcomes]
    body: dict[str, object] = {"stored": stored}
    if unreviewed := sorted(number for number in report.unreviewed if stored[number]):
        body["unreviewed"] = unreviewed
    failures = {n: one for n, one in enumerate(outcomes) if isinstance(one, Failure)}
    if not failures:
        dots = [one for one in outcomes if isinstance(one, Dot)]
        token = write_token(join_many([*tokens, report.seen, positions_of(dots)]))
        return web.json_response({**body, "token": token})
    status, reason, message, _ = next(iter(failures.values()))
    unknown = [number for number, failure in failures.items() if failure.may_be_stored]
    if len(outcomes) > 1 and (unknown or any(stored)):
        done = [number for number, place in enumerate(stored) if place]
        # With a key, sending all again is safe, but no use if a change was refused for good.
        is_repeatable = has_key and status == HTTPStatus.SERVICE_UNAVAILABLE
        remedy = "Send all again, with the same key" if is_repeatable else "Send the others again"
        if is_repeatable or not has_key:
            status, reason = HTTPStatus.SERVICE_UNAVAILABLE, _UNKNOWN
        message += (
            f". Of changes 0 to {len(outcomes) - 1}, stored: {_listed(done)}; "
            f"perhaps stored: {_listed(unknown)}. {remedy}"
        )
    error = {"reason": reason, "message": message}
    return web.json_response({"error": error, **body, "maybe_stored": unknown}, status=status)


def report_in(status: int, body: dict[str, Any], count: int) -> Report:
    """Return what another node's answer says of each of its changes."""
    places = body.get("stored") or [None] * count
    error = body.get("error", {"reason": "", "message": ""})
    reason, message = error["reason"], error["message"].partition(". Of changes 0 to ")[0]
    is_certain = reason in _BEFORE_WRITING or (count == 1 and reason != _UNKNOWN)
    unknown = body.get("maybe_stored", () if is_certain else range(count))
    outcomes = [
        Dot(*(place[name] for name in _DOT))
        if place
        else Failure(status, reason, message, number in unknown)
        for number, place in enumerate(places)
    ]
    return Report(outcomes, read_token(body.get("token", "")), body.get("unreviewed", ()))


def _outcome(outcome: Dot | Failed) -> Outcome:
    if isinstance(outcome, Failed):
        return Failure.of(outcome.error, may_be_stored=outcome.may_be_stored)
    return outcome


def _listed(numbers: Sequence[int]) -> str:
    more = f" and {len(numbers) - _LISTED_MAX} more" if len(numbers) > _LISTED_MAX else ""
    return ", ".join(map(str, numbers[:_LISTED_MAX])) + more or "none"
