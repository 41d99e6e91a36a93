"""The answers of a cutover's routes, except its `Plan`. Pure."""

from pydantic import BaseModel

from streams.mirror.model.readiness_rows import AclRow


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


class TableProof(BaseModel):
    """The compacted partitions of a failback, as `topic/number`; `unknown` has the reasons."""

    equal: list[str] = []
    different: list[str] = []
    unknown: dict[str, str] = {}


class StepAnswer(BaseModel):
    """Of `POST /mirror/cutover`; only a failback's step `promote` has `tables`."""

    warnings: list[str]
    tables: TableProof | None = None
