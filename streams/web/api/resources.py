"""Operations of resource sharing."""

from typing import Final, NotRequired

from pydantic import Field
from typing_extensions import TypedDict

from streams.resources.account import Grant, GrantRefusedError, NoSuchRequestError, NotAPartyError
from streams.web.api.fields import Body
from streams.web.api.operation import Answer, Data, Operation, refusal

TTL_S_MAX: Final = 366 * 86_400
_REFUSALS: Final = {
    400: refusal("`InvalidChange` or `WrongRegion`", raised=NotAPartyError),
    404: refusal("`NotFound`: no such request", raised=NoSuchRequestError),
}


class ReleaseBody(Body):
    """Names a request."""

    id: str


class GrantBody(ReleaseBody):
    """Names a request, and the region whose offer grants it."""

    region: str
    ttl_s: float = Field(3_600, gt=0, le=TTL_S_MAX)


class Granted(TypedDict):
    """The request's document, and its lender."""

    id: str
    region: str
    kind: str
    amount: int
    granted_by: str
    expires_ms: NotRequired[int]
    """Unix time; absent if another region granted first"""


class Released(TypedDict):
    """`released` says whether the grant still held."""

    id: str
    released: bool


class Account(TypedDict):
    """What a region lends of one kind, with its grants by request."""

    region: str
    kind: str
    offered: int
    granted: int
    free: int
    grants: dict[str, Grant]


GRANT: Final = Operation(
    "POST",
    "/federation/grant",
    "Grant a request from a region's offer, or renew the grant",
    description="Offers and requests are the entities `offers/REGION/KIND` and `requests/ID`. Put "
    "them with the fields `region`, `kind` and `amount`. An offer's amount includes what is "
    "granted. The entity `grants/REGION/KIND` shows the account.",
    body=GrantBody,
    example={"id": "5f2c81aa", "region": "us-east", "ttl_s": 3600},
    answers={
        200: Answer(Granted),
        **_REFUSALS,
        409: refusal(
            "Such as `NoOffer`, `NotEnoughFree` or `GrantEnded`", raised=GrantRefusedError
        ),
        503: refusal("The amount may be reserved: repeat the grant, or release it"),
    },
    is_audited=False,
    may_be_stale=True,
    permission=Data.RESOURCES,
)
RELEASE: Final = Operation(
    "POST",
    "/federation/release",
    "End the grant of a request",
    body=ReleaseBody,
    example={"id": "5f2c81aa"},
    answers={200: Answer(Released), **_REFUSALS},
    is_audited=False,
    may_be_stale=True,
    permission=Data.RESOURCES,
)
SHOW_ACCOUNT: Final = Operation(
    "GET",
    r"/federation/accounts/{region}/{kind:[\s\S]+}",
    "What a region has offered, granted and free",
    answers={200: Answer(Account)},
    may_be_stale=True,
    permission=Data.RESOURCES,
)
