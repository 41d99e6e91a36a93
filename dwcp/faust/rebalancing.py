"""Two corrections of Faust's rebalances."""

from collections.abc import Mapping
from typing import Any

from faust.app.base import FlowControlEvent
from faust.assignor import PartitionAssignor
from faust.assignor.copartitioned_assignor import CopartitionedAssignor

from connectors.kafka.overrides import using


def _assign_existing(cluster_asgn: Mapping[str, Any], num_partitions: int, **options: Any) -> Any:
    for previous in cluster_asgn.values():
        previous.actives.intersection_update(range(num_partitions))
        previous.standbys.intersection_update(range(num_partitions))
    return CopartitionedAssignor(
        cluster_asgn=cluster_asgn, num_partitions=num_partitions, **options
    )


class Assignor(PartitionAssignor):  # type: ignore[misc] # faust is untyped
    """Faust's would let workers keep partitions that a recreated topic no longer has."""

    _perform_assignment = using(
        PartitionAssignor._perform_assignment,  # noqa: SLF001 - Faust has no hook
        CopartitionedAssignor=_assign_existing,
    )


class FlowControl(FlowControlEvent):  # type: ignore[misc] # faust is untyped
    """Empties the queues once in a rebalance."""

    def resume(self) -> None:
        """Faust resumes again while standby tables are read, and would drop their records."""
        if not self.is_active():
            super().resume()
