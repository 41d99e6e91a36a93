"""What an earlier table of its name means for a table that is being added."""

from connectors.log import TopicDescription
from connectors.timing import wall_ms
from streams.state.snapshots.store import TABLE_INPUT_NOTE
from streams.state.tables.declarations import Table
from streams.state.tables.io.context import TableContext
from streams.state.tables.positions import InputNote


async def early_refusal(context: TableContext, table: Table, input_: TopicDescription) -> str:
    """Return why the input's first records would stop the table; raises `LogError`.

    An early record that stands behind a later one stops it only when it is loaded.
    """
    drop = context.drops.get(table.topic)
    if drop is None or drop.heir == context.region or not drop.is_remembered(wall_ms()):
        return ""
    log, numbers = context.manager.context.log, range(input_.info.partition_count)
    later = await log.offsets_at(table.topic, dict.fromkeys(numbers, drop.early_until_ms + 1))
    firsts = await log.offsets_at(table.topic, dict.fromkeys(numbers, 0))
    has_early = any(firsts[number] < offset for number, offset in later.items())
    return drop.early_refusal(context.region) if has_early else ""


def former_rows_warning(context: TableContext, topic: str, input_: TopicDescription) -> str:
    """Say that the table has rows from a deleted topic of its name, if our partitions show that."""
    texts = (owned.notes.get(TABLE_INPUT_NOTE + topic) for owned in context.held.values())
    notes = map(InputNote.decode, texts)
    if not any(note.has_rows and note.topic_id != input_.info.topic_id for note in notes):
        return ""
    return (
        f"the table keeps its rows from an earlier topic {topic}: to begin without them, remove "
        f"it in all regions, run `dwcp table drop {topic}`, and add it again"
    )
