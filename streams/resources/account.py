"""What a region has lent of one kind of resource. Pure."""

from collections.abc import Mapping
from enum import StrEnum
from typing import Any, Final

from typing_extensions import TypedDict

from schemas.errors import DwcpError

ACCOUNTS: Final = "dwcp-accounts/"
GRANTS_MAX: Final = 500  # an account is one consensus value


class Grant(TypedDict):
    """An amount lent to a region until a Unix time."""

    to: str
    amount: int
    expires_ms: int


Grants = dict[str, Grant]
"""By the id of the request."""


class GrantRefusal(StrEnum):
    """The reasons of a `GrantRefusedError`. A lender of a later release may give others."""

    GRANT_ENDED = "GrantEnded"
    """The grant has expired or was released. Make a new request."""
    CONFLICT = "Conflict"
    """A request for resources has changed after its grant."""
    NO_OFFER = "NoOffer"
    """The region offers no resource of this kind."""
    NOT_ENOUGH_FREE = "NotEnoughFree"
    """Too little of the offer is free."""
    TOO_MANY_GRANTS = "TooManyGrants"
    """The offer has as many grants as it can have. Release some."""


class GrantRefusedError(DwcpError):
    """The offering region does not grant a request."""

    def __init__(self, reason: str, message: str) -> None:
        super().__init__(message)
        self._reason = str(reason)

    @property
    def reason(self) -> str:
        """See `DwcpError`."""
        return self._reason


class NoSuchRequestError(DwcpError):
    """This region does not know a request."""

    reason = "NotFound"


class NotAPartyError(DwcpError):
    """Only the borrower and the lender may act on a grant."""

    reason = "WrongRegion"


def offered_amount(offer: Mapping[str, Any] | None) -> int:
    """Return the amount in an offer's document; anything but a whole number offers nothing."""
    amount = (offer or {}).get("amount")
    return max(0, amount) if type(amount) is int else 0


def unexpired(grants: Grants, now_ms: int) -> Grants:
    """Return the grants that still hold."""
    return {name: grant for name, grant in grants.items() if grant["expires_ms"] > now_ms}


def balance(grants: Grants, offered: int) -> dict[str, int]:
    """Return the amounts offered, granted and free. An offer may be lowered below its grants."""
    granted = sum(grant["amount"] for grant in grants.values())
    return {"offered": offered, "granted": granted, "free": max(0, offered - granted)}


def with_grant(grants: Grants, offered: int, name: str, grant: Grant, *, is_new: bool) -> Grants:
    """Add a grant or extend it; raises GrantRefusedError."""
    others = {other: grants[other] for other in grants if other != name}
    held = grants.get(name)
    if held is None and not is_new:
        raise GrantRefusedError(
            GrantRefusal.GRANT_ENDED, "it expired or was released: make a new request"
        )
    if held is not None and (held["to"], held["amount"]) != (grant["to"], grant["amount"]):
        raise GrantRefusedError(
            GrantRefusal.CONFLICT, "the request changed after its grant: make a new one"
        )
    if not offered:
        raise GrantRefusedError(GrantRefusal.NO_OFFER, "it offers none")
    if grant["amount"] > (free := balance(others, offered)["free"]):
        raise GrantRefusedError(GrantRefusal.NOT_ENOUGH_FREE, f"{free} of {offered} are free")
    if len(others) >= GRANTS_MAX:
        raise GrantRefusedError(
            GrantRefusal.TOO_MANY_GRANTS, f"the offer has {GRANTS_MAX} grants: release some"
        )
    # A late retry must not shorten a lease that the borrower already relies on.
    is_longer = held is None or grant["expires_ms"] > held["expires_ms"]
    return others | {name: grant} if is_longer else grants
