"""http.md: the errors, the routes, and values that their answers have."""

from schemas import access_errors, consensus_errors, errors
from streams.consensus.machine import KeyRefusal
from streams.erasure.confirmations import Stage
from streams.resources.account import GrantRefusal, GrantRefusedError, NotAPartyError
from streams.service_logs import errors as log_errors
from streams.state.live.plain_watches import TooManyWatchersError
from streams.web.api.keys import WRITE_KEY, KeyRefusedError
from streams.web.api.logs import AppendRequest
from streams.web.api.operation import Data, Permission, all_operations
from streams.web.server import reasons
from streams.web.server.statuses import status_of
from streams.web.service_logs import refusal_status
from tests.harness.reference._docstrings import attribute_docstrings, class_meaning, member_meanings
from tests.harness.reference._markdown import meanings_table, prose, table
from transport.amst.capacity import Evidence

# Any `DwcpError` can be an answer. These are the ones that a client has reason to tell apart.
_GENERAL_ERRORS = (
    errors.InvalidChangeError,
    access_errors.UnauthorizedError,
    access_errors.ForbiddenError,
    errors.ConflictError,
    errors.EntityDeletedError,
    errors.PreconditionFailedError,
    errors.RecordTooLargeError,
    errors.IdempotencyKeyReusedError,
    errors.UpgradeAwaitedError,
    errors.TooManyIdempotencyKeysError,
    errors.PartitionNotHeldError,
    errors.NotYetError,
    errors.ClockTooFarError,
    errors.LogUnavailableError,
    errors.OutcomeUnknownError,
    consensus_errors.UnavailableError,
    consensus_errors.AnswerLostError,
    TooManyWatchersError,
)
# An operation declares the status of these.
_DECLARED_ERRORS = (
    errors.TableError,
    errors.MoveError,
    errors.TaskGraphError,
    NotAPartyError,
)


def error_rows():
    """Return the status, the reason and the meaning of each error."""
    docstrings = attribute_docstrings(reasons)
    constants = vars(reasons).items()
    rows = [(*pair, docstrings[name]) for name, pair in constants if _is_reason(pair)]
    rows += (_error_row(kind, status_of) for kind in _GENERAL_ERRORS)
    rows += (_error_row(kind, _declared_status) for kind in _DECLARED_ERRORS)
    rows += (_error_row(kind, refusal_status) for kind in _service_log_errors())
    grant_status = _declared_status(_blank(GrantRefusedError))
    (key_status,) = (
        status for status, answer in WRITE_KEY.answers.items() if KeyRefusedError in answer.types
    )
    for status, refusals in ((key_status, KeyRefusal), (grant_status, GrantRefusal)):
        rows += ((status, *meaning) for meaning in member_meanings(refusals).items())
    return sorted(rows)


def _is_reason(constant):
    return isinstance(constant, reasons.StatusReason)


def _service_log_errors():
    """Return the most specific ones, but that which is answered as `NotFound`."""
    classes = (kind for kind in vars(log_errors).values() if isinstance(kind, type))
    specific = (kind for kind in classes if not kind.__subclasses__())
    return [kind for kind in specific if kind is not log_errors.LogNotFoundError]


def _blank(kind):
    """Return an error without a message: its reason and status depend only on its class."""
    return kind.__new__(kind)


def _error_row(kind, find_status):
    error = _blank(kind)
    return int(find_status(error)), error.reason, class_meaning(kind)


def _declared_status(error):
    (status,) = {
        status
        for operation in all_operations()
        for status, answer in operation.answers.items()
        if isinstance(error, answer.raised)
    }
    return status


def _errors():
    rows = ((str(status), f"`{reason}`", meaning) for status, reason, meaning in error_rows())
    return table(("status", "reason", "meaning"), rows)


def _published():
    return [operation for operation in all_operations() if operation.is_published]


def _routes():
    rows = ((f"`{one.name}`", _kind(one.permission), one.summary) for one in _published())
    return table(("route", "kind", "purpose"), rows)


def _kind(permission):
    if isinstance(permission, Data):
        return "data"
    return "open" if permission is Permission.ANYBODY else "administration"


def _route_notes():
    described = (operation for operation in _published() if operation.description)
    blocks = []
    for operation in described:
        blocks += [f"### {operation.name}", *map(prose, operation.description.split("\n\n"))]
    return "\n\n".join(blocks)


PARTS = {
    "errors": _errors,
    "append fields": lambda: meanings_table("field", attribute_docstrings(AppendRequest)),
    "routes": _routes,
    "route notes": _route_notes,
    "erasure stages": lambda: meanings_table("stage", member_meanings(Stage)),
    "evidence": lambda: meanings_table("evidence", member_meanings(Evidence)),
}
