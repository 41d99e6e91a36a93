"""The answers of a cutover's routes, except its `Plan`. Pure."""

from pydantic import BaseModel

from streams.mirror.cutover.plan import AclRow


class HandoverAnswer(BaseModel):
    """Of `POST /mirror/handover`.

    Attributes:
        attempt: The command repeats it in its later requests.
        lifted: The ACLs that an abort has removed, or would remove.
    """

    attempt: int
    topics: list[str]
    groups: list[str]
    lifted: list[AclRow] = []
    warnings: list[str] = []
