"""Compares a further path of a session with its own, until the session should move there.

Acknowledgements and confirmations take the control connection, so choosing data streams is not
enough. The round trip is that of a small probe, because TCP's own would end at the first proxy.
"""

import asyncio
import contextlib
import time

from connectors.timing import first_of
from schemas.errors import DwcpError
from streams.links.io.outbound_settings import LinkSession
from transport.aio.probing import delivers_within
from transport.amst.path_choice import LOOK_S, PathTrial


async def wait_until_better(session: LinkSession, path: str, trial: PathTrial) -> bool:
    """Return True when the session should move to the path, or False as soon as it has ended."""
    await first_of(_compare(session, path, trial), session.ended.wait())
    return not session.ended.is_set()


async def _compare(session: LinkSession, path: str, trial: PathTrial) -> None:
    pool = session.keeper
    trial.restart()
    looked_s = time.monotonic()
    while True:
        await asyncio.sleep(LOOK_S)
        if path not in pool.serving_paths or not pool.round_trip.to_beat_s:
            trial.restart()
        elif time.monotonic() >= looked_s + trial.pause_s:
            looked_s, is_better = time.monotonic(), False
            with contextlib.suppress(DwcpError):  # the pool reports a path that is down
                is_better = await delivers_within(pool, path, pool.round_trip.to_beat_s)
            trial.observe(looked_s, is_better=is_better)
            if trial.has_won(looked_s):
                pool.streams.best_path = path
                if not session.is_needed:
                    return
            elif pool.streams.best_path == path:
                pool.streams.best_path = pool.paths[0]
