"""What a node refuses while an empty snapshot may be a slip, and how the writer goes on. Pure.

These checks come before a record is written. They change no reader's verdict on a stored one.
"""

import contextlib
from collections.abc import Iterator

from streams.service_logs.errors import (
    FORCE,
    EntryMismatchError,
    ForceNeededError,
    IndexGapError,
    StaleSnapshotError,
    StaleTermError,
)
from streams.service_logs.history import History


@contextlib.contextmanager
def naming_remedy(history: History) -> Iterator[None]:
    """Add the way back to a refusal that an empty snapshot may have caused."""
    try:
        yield
    except (EntryMismatchError, IndexGapError, StaleSnapshotError, StaleTermError) as error:
        if not (bridged := history.bridged()):
            raise
        replaced, snapshot_index = bridged[0]
        raise type(error)(
            f"{error}. If the empty snapshot at {snapshot_index} was a slip, promote the log here "
            f'with {{"discard_empty_snapshot": true}} to continue after {replaced.last_index}'
        ) from error


def check_discard_lossless(history: History) -> None:
    """Raise ForceNeededError if entries follow an empty snapshot that has replaced others."""
    replaced, snapshot_index = history.bridged()[0]
    later = {stretch.index for stretch in (*history.covered, history.newest)} - {replaced}
    if any(index.entry_count for index in later):
        raise ForceNeededError(
            f"entries follow the empty snapshot at {snapshot_index}: store a snapshot that "
            f"includes them, or add {FORCE} to strand them"
        )
