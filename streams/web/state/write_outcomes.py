"""What became of each posted change, as the answer to `POST /state`, and read back from one.

An error has `stored`, with the place of each change or null, and `maybe_stored`, the indexes of
changes whose outcome is unknown. If a request of several changes may have stored some, the error is
`OutcomeUnknown` whatever its cause: any other reason lets a client send all of it again. With
an idempotency key that is safe anyway, so a final refusal keeps its status.
"""

from collections.abc import Sequence
from http import HTTPStatus
from typing import Any, Final, NamedTuple, Self

from aiohttp import web

from schemas.errors import DwcpError
from schemas.ids import Dot
from schemas.tokens import Positions, join_all, positions_of, write_token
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


def answer_of(
    outcomes: Sequence[Outcome], seen: Positions, *, has_key: bool = False
) -> web.Response:
    """Return the answer; its token covers `seen` and the stored changes."""
    stored = [dict(zip(_DOT, o, strict=True)) if isinstance(o, Dot) else None for o in outcomes]
    failures = {n: one for n, one in enumerate(outcomes) if isinstance(one, Failure)}
    if not failures:
        dots = [one for one in outcomes if isinstance(one, Dot)]
        token = write_token(join_all(seen, positions_of(dots)))
        return web.json_response({"stored": stored, "token": token})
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
    return web.json_response(
        {"error": error, "stored": stored, "maybe_stored": unknown}, status=status
    )


def outcomes_in(status: int, body: dict[str, Any], count: int) -> list[Outcome]:
    """Return what another node's answer says of each of its changes."""
    places = body.get("stored") or [None] * count
    error = body.get("error", {"reason": "", "message": ""})
    reason, message = error["reason"], error["message"].partition(". Of changes 0 to ")[0]
    is_certain = reason in _BEFORE_WRITING or (count == 1 and reason != _UNKNOWN)
    unknown = body.get("maybe_stored", () if is_certain else range(count))
    return [
        Dot(*(place[name] for name in _DOT))
        if place
        else Failure(status, reason, message, number in unknown)
        for number, place in enumerate(places)
    ]


def _listed(numbers: Sequence[int]) -> str:
    more = f" and {len(numbers) - _LISTED_MAX} more" if len(numbers) > _LISTED_MAX else ""
    return ", ".join(map(str, numbers[:_LISTED_MAX])) + more or "none"
