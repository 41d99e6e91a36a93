"""What a failover or failback means for shared tables, which it does not move itself."""

import shlex
from collections.abc import Collection, Iterator, Mapping

from dwcp.client.recovery.record import RegionNode
from schemas.errors import NodeError
from streams.mirror.cutover.plan import Plan
from streams.mirror.stranded.model import Choice
from streams.state.tables.declarations import Envelope
from streams.state.tables.overview import TableRow

Tables = Mapping[str, TableRow]
"""A region's tables, by their input topics."""


async def read_tables(node: RegionNode) -> Tables:
    """Return none if the node cannot tell, such as one that only mirrors."""
    try:
        rows: list[TableRow] = (await node.get("/tables"))["tables"]
    except NodeError:
        return {}
    return {row["topic"]: row for row in rows}


def unfollowed_after_failover(survivor: RegionNode, tables: Tables) -> list[str]:
    """Name the tables that will ignore the producers in the survivor."""
    return [_unfollowed(survivor, table) for table in tables.values() if table["read_only"]]


def hurt_by_snapshots(lost: str, tables: Tables, topics: Collection[str]) -> list[str]:
    """Name the tables in which a new connector's snapshot would replace the lost region's rows."""
    return [
        f"{name} is a table of change events, in which a snapshot would replace the last changes "
        f"of {lost}: start its Debezium with snapshot.mode=no_data, before the database takes "
        "writes"
        for name in sorted(tables.keys() & {*topics})
        if tables[name]["envelope"] == Envelope.DEBEZIUM
    ]


def unfollowed_after_failback(
    home: RegionNode, at_home: Tables, away: Tables, topics: Collection[str]
) -> list[str]:
    """Name the tables that the survivor loads from returning topics, and the home does not."""
    return [
        _unfollowed(home, away[name])
        for name in sorted(away.keys() & {*topics})
        if not away[name]["read_only"]
        if name not in at_home or at_home[name]["read_only"]
    ]


def needing_merge(plan: Plan, *tables: Tables) -> Iterator[str]:
    """Name the inputs in which a replay would put older rows after newer ones."""
    inputs = {
        name for of_region in tables for name in of_region if not of_region[name]["read_only"]
    }
    # The stranded records of a compacted topic are merged in any case.
    stranded = {each.topic for each in plan.divergences if each.records and not each.is_compacted}
    for name in sorted(inputs & stranded):
        if (plan.own_choice(name) or plan.stranded) in (None, Choice.REPLAY):
            yield (
                f"{name} is the input of a table, whose newer rows a replay would overwrite: "
                f"add `--stranded {name}=merge`"
            )


def _unfollowed(node: RegionNode, table: TableRow) -> str:
    command = shlex.join(("dwcp", "table", "add", table["topic"], "--envelope", table["envelope"]))
    return (
        f"{table['topic']} is a table that {node.region} does not load, so it will not follow the "
        f"producers there: run `{command} {node.option}`"
    )
