"""Two nodes of a region, with the timers of state, whose partitions a test moves."""

from tests.harness.simulated.nodes.seams import Timers
from tests.harness.web_node import one_region


class WebRegion:
    """Enter it for a `StateRegion` whose first node has the even partitions."""

    def __init__(self, cluster=None, *, indexes=(), **sections):
        state = {"indexes": indexes}
        self._running = one_region(
            cluster=cluster,
            shares=[(0, 2), (1, 3)],
            rare=Timers.BESIDE_STATE,
            state=state,
            **sections,
        )

    async def __aenter__(self):
        return await self._running.__aenter__()

    async def __aexit__(self, *error):
        return await self._running.__aexit__(*error)
