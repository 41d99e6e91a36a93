"""Tells apart the nodes of one consumer group that have the same name. Pure.

A peer of any release keeps one session for each name, so two such nodes would end each other's
links for ever. Each therefore adds a suffix to the name that it gives to peers.
"""

import zlib
from collections.abc import Collection

from schemas.ids import NAME_SUFFIX
from streams.ownership.assignment import Owner


def distinct_name(own: Owner, host: str, namesakes: Collection[Owner]) -> str:
    """Return a name that only this node has, and that it gets again after a restart."""
    if own not in namesakes:
        return own.node
    place = f"{host} {own.url}"
    return f"{own.node}{NAME_SUFFIX}{zlib.crc32(place.encode()):08x}"


def describe(namesakes: Collection[Owner]) -> list[str]:
    """Return a sentence with the remedy for each name that is shared."""
    texts = []
    for name in sorted({owner.node for owner in namesakes}):
        urls = sorted(owner.url for owner in namesakes if owner.node == name)
        keys = "`node`" if len(set(urls)) == len(urls) else "`node` and `web.advertise`"
        texts.append(
            f"{len(urls)} nodes of this group have the name {name} ({', '.join(urls)}): "
            f"give each its own {keys}"
        )
    return texts
