"""Release levels: the one number by which a node knows what another can do.

A node announces its level on links, in its consumer group and in the audit log. A region's level is
the lowest of its nodes', and the federation's is the lowest of its regions'.

For example, suppose that level 4 brings a new record for `dwcp.settings`. It is declared below as a
`Feature` of level 4 whose readers are the `REGION`. The code that writes it first calls
`Levels.require`, which names the nodes of a lower level until none is left.

What depends on a node's build or settings is no level, such as `keyed-deltas` on a link.
"""

import enum
from typing import Final, NamedTuple

# A level is also the version of the link protocol, so 0.8.0 has 2.
RELEASES: Final = {2: "0.8.0", 3: "0.9.0"}
LOWEST_LEVEL: Final = min(RELEASES)  # nodes below it are refused
OWN_LEVEL: Final = max(RELEASES)
UNANNOUNCED_LEVEL: Final = 2  # of a node or region that names none, as 0.8.0 does


class Readers(enum.Enum):
    """Which nodes must have a feature before anybody uses it."""

    NODE = enum.auto()  # only the one that is asked, or at the other end of a link
    REGION = enum.auto()
    FEDERATION = enum.auto()


class Feature(NamedTuple):
    """Something that nodes below a level cannot read or do.

    Attributes:
        name: As messages show it. A field of a link message gives it as its `capability`.
    """

    name: str
    level: int
    readers: Readers


# The gates. One of the lowest level is always open, so a test asks for its deletion.
DETOUR_WAIT: Final = Feature("waiting for rerouted changes", 3, Readers.NODE)
SERVICE_CREDENTIALS: Final = Feature("the credential of a service", 3, Readers.REGION)
LARGE_ENTITIES: Final = Feature("storing entities in pieces", 3, Readers.REGION)
LARGE_TRANSFERS: Final = Feature("sending entities in pieces", 3, Readers.NODE)
TRIMMED_STATE: Final = Feature("deleting old changes", 3, Readers.REGION)
TABLE_OPTIONS: Final = Feature("a table's formats, headers and layout", 3, Readers.REGION)
ROW_MARKS: Final = Feature("a row's headers, and its key's spelling", 3, Readers.FEDERATION)
TABLE_DROP: Final = Feature("dropping a table", 3, Readers.FEDERATION)
COPIED_KEYS: Final = Feature("copying regional keys without a rule", 3, Readers.REGION)
CLOSED_LETTERS: Final = Feature("telling which dead letters are closed", 3, Readers.NODE)
ALL_GROUPS: Final = Feature("reporting groups that no rule names", 3, Readers.NODE)
DIALLING_IN: Final = Feature("a peer that dials in", 3, Readers.REGION)
STATE_HISTORY: Final = Feature("the history of state", 3, Readers.REGION)
FEATURES: Final = (
    DETOUR_WAIT,
    SERVICE_CREDENTIALS,
    LARGE_ENTITIES,
    LARGE_TRANSFERS,
    TRIMMED_STATE,
    TABLE_OPTIONS,
    ROW_MARKS,
    TABLE_DROP,
    COPIED_KEYS,
    CLOSED_LETTERS,
    ALL_GROUPS,
    DIALLING_IN,
    STATE_HISTORY,
)
