"""Warnings about ids in values that were copied unchanged, because they have no translation. Pure.

A warning is stored with its partition's position, and `verify` reads the ids back from its text.
Registries count upwards, so the lowest ids are the likeliest to be real. Only those are named.
"""

import heapq
import re
from collections.abc import Collection, Iterable
from typing import Final

from schemas.wording import plural
from streams.mirror.model.problems import Cause, Problem

IDS_MAX: Final = 8

_CAUSES: Final = (Cause.UNKNOWN_SCHEMA_ID, Cause.WRONG_SCHEMA_ID)
_NAMED_IDS: Final = re.compile(r" the schema ids? (\d+(?:, \d+)*) ")


def lowest(ids: Iterable[int]) -> list[int]:
    """Return the ids that a warning names."""
    return heapq.nsmallest(IDS_MAX, {*ids})


def is_about_ids(warning: Problem) -> bool:
    """Tell whether `kept_ids_warning` has made a warning."""
    return warning.cause in _CAUSES


def warned_ids(warnings: Iterable[Problem]) -> set[int]:
    """Return the ids that a partition's warnings name."""
    matches = (_NAMED_IDS.search(warning.text) for warning in filter(is_about_ids, warnings))
    return {int(number) for match in matches if match for number in match[1].split(", ")}


def kept_ids_warning(
    source: str, topic: str, target: str, ids: Collection[int], *, is_misread: bool
) -> Problem:
    """Return the warning; `is_misread` if the target's registry has one of the ids."""
    effect = "may read them with another schema" if is_misread else "may find no schema"
    text = (
        f"values of {topic} were copied with {named(ids)} unchanged, so consumers of {target} "
        f"{effect}. {lookup_advice(source, topic)}"
    )
    cause = Cause.WRONG_SCHEMA_ID if is_misread else Cause.UNKNOWN_SCHEMA_ID
    return Problem(cause, text, refill=f"{target} afterwards to have it copied again")


def lookup_advice(source: str, topic: str) -> str:
    """Say why a region's registry may not list an id under a topic's subject."""
    return (
        "If the values have no schema, mirror them without --schema-ids. Otherwise check that the "
        f"registry account of {source} may read the subject {topic}-value, that its "
        "mirror.schema_registry.url names the producers' registry and context, and that their "
        "schemas are registered under that subject, as TopicNameStrategy does"
    )


def named(ids: Collection[int]) -> str:
    """Name ids in a line of text."""
    return f"the schema {plural(len(ids), 'id')} {', '.join(map(str, sorted(ids)))}"
