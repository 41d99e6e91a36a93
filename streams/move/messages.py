"""What nodes with the capability `move-checks` add to a move. Pure.

A unit's `body` and an answer's `held` carry these as JSON. A guest moves in this order:

=========  ==========  ===============================================
unit       body        answer
=========  ==========  ===============================================
guest      `Offer`     `Survey`
plan       `Plan`      the first requests for blocks of memory
extent     a block     one more request
end                    `is_done`, once QEMU has loaded the guest
go         `Handover`  `is_done`
=========  ==========  ===============================================

`examine` and `digest` ask about the file at `path`, before `plan` or `go`. Each copy of a disk is
a move of its own, whose `text` names the guest's move. Nodes before 0.5.0 send no `Offer`, `plan`
or `Handover`.
"""

from typing import TypeVar

from pydantic import BaseModel, Field, ValidationError

from schemas.errors import MoveError

M = TypeVar("M", bound=BaseModel)


class Offer(BaseModel):
    """The source marks its files with locks from this offset on."""

    first_mark: int = Field(ge=0, lt=1 << 62)


class Plan(BaseModel):
    """The files that the source will write, as paths below the target's folder."""

    copies: list[str]


class Handover(BaseModel):
    """Whether the guest was running when its state was saved."""

    was_running: bool


class Receipt(BaseModel):
    """Comes with an image's `is_done`."""

    missing_backing_file: str | None


def to_body(message: BaseModel) -> bytes:
    """Encode a message."""
    return message.model_dump_json().encode()


def from_body(kind: type[M], body: bytes) -> M:
    """Decode a message, or raise `MoveError`."""
    try:
        return kind.model_validate_json(body)
    except ValidationError as error:
        raise MoveError(f"the peer sent no valid {kind.__name__}: {error}") from error
