"""The status of a node's publishers, apart from them so that `dwcp mirror run` loads no CRDTs."""

from typing_extensions import TypedDict


class PublishingStatus(TypedDict):
    """How far a node's partitions are published."""

    publishing: list[int]
    waiting: list[int]
    behind_s: float
    left_out: int
    written: int
    troubles: list[str]
