"""Tokens: how far somebody has written or read, so that later reads show at least that.

A token names next offsets by partition and region, and holds in every region and at every node:
`3.eu-west.1042.us-east.77_0.eu-west.17` is partition 3, up to two places, and partition 0, up to
one. Whoever reads and writes joins the tokens of the answers and passes the result on.
"""

from collections.abc import Iterable, Mapping

from schemas.errors import InvalidChangeError
from schemas.ids import Dot

Positions = dict[int, dict[str, int]]  # next offset by partition and region


def write_token(positions: Mapping[int, Mapping[str, int]]) -> str:
    """Write positions as a token."""
    parts = []
    for partition, vector in sorted(positions.items()):
        part = str(partition)
        for region, offset in sorted(vector.items()):
            part += f".{region}.{offset}"
        parts.append(part)
    return "_".join(parts)


def read_token(text: str) -> Positions:
    """Read a token; an empty one asks for nothing.

    Raises:
        InvalidChangeError: It is none.
    """
    found: Positions = {}
    try:
        for part in text.split("_") if text else ():
            partition, *rest = part.split(".")
            pairs = zip(rest[::2], rest[1::2], strict=True)
            found[int(partition)] = {region: int(offset) for region, offset in pairs}
    except ValueError as error:
        raise InvalidChangeError(
            "token", text, "pass the token of an earlier read or write, unchanged"
        ) from error
    return found


def read_tokens(tokens: Iterable[object], partition_count: int) -> Positions:
    """Join tokens.

    Raises:
        InvalidChangeError: One is none, or is of another federation.
    """
    each = []
    for token in tokens:
        positions = read_token(token) if isinstance(token, str) else None
        if positions is None or (
            positions and not 0 <= min(positions) <= max(positions) < partition_count
        ):
            remedy = "pass the token of an earlier read or write in this federation, unchanged"
            raise InvalidChangeError("token", token, remedy)
        each.append(positions)
    return join_many(each)


def positions_of(dots: Iterable[Dot]) -> Positions:
    """Return the positions from which all these writes are seen."""
    found: Positions = {}
    for region, partition, offset, _ in dots:
        vector = found.setdefault(partition, {})
        vector[region] = max(offset + 1, vector.get(region, 0))
    return found


def join_all(one: Positions, other: Positions) -> Positions:
    """Return the further position of each region, in every partition."""
    return join_many((one, other))


def join_many(tokens: Iterable[Positions]) -> Positions:
    """As `join_all`, for any number; regions at 0 are left out."""
    joined: Positions = {}
    for token in tokens:
        for partition, vector in token.items():
            furthest = joined.setdefault(partition, {})
            for region, offset in vector.items():
                if offset > furthest.get(region, 0):
                    furthest[region] = offset
    return joined


def join_positions(one: Mapping[str, int], other: Mapping[str, int]) -> dict[str, int]:
    """Return the further position of each region; regions at 0 are left out."""
    return {
        name: offset
        for name in {**one, **other}
        if (offset := max(one.get(name, 0), other.get(name, 0)))
    }
