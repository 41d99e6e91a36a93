"""Refuses an undo in a region that residency keeps from knowing the past. Pure.

For example, `patients` may only go to east. West gets none, but its own bad put of one reaches
east. To west that patient seems new, so its undo would delete east's.
"""

from collections.abc import Collection

from schemas.errors import InvalidChangeError
from schemas.partitioning import reaches_into
from streams.federation.directory import Directory


def check_past_is_known(
    directory: Directory, own: str, others: Collection[str], prefix: str
) -> None:
    """Raise `InvalidChangeError` if our undo would meet writes that are kept from us.

    A key-space that no region shares passes, because each has entities of its own there.
    """
    for origin in sorted(directory.entries.keys() & others):
        for key_space in directory.entries[origin].residency.kept_from(own):
            meeting = (
                region
                for region in (origin, *sorted(others))
                if all(directory.has_path(key_space, writer, region) for writer in (own, origin))
            )
            if reaches_into(prefix, key_space) and (region := next(meeting, None)):
                remedy = (
                    f"residency in {origin} keeps {key_space} from {own}, which so lacks its past. "
                    f"Nothing was changed: run the undo in {region}, or give another prefix"
                )
                raise InvalidChangeError("prefix", prefix, remedy)
