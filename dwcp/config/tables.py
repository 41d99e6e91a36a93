"""Configuration of shared tables."""

from collections import Counter
from collections.abc import Iterator, Sequence
from typing import Annotated, Any

from pydantic import Field, model_validator

from dwcp.config.access import Section
from schemas.errors import ConfigError, TableError
from streams.state.tables.declarations import (
    HEADER_CHARACTERS_MAX,
    HEADERS_MAX,
    OLD_ROWS_ROLE,
    PARTITIONS_MAX,
    UNSTATED_ROLE,
    DataFormat,
    Envelope,
    OldRows,
    Table,
    check_topic,
)


class TableConfig(Section):
    """A topic that all regions share as a table; its name alone will do."""

    topic: str = Field(description="the keyed topic that your producers write")
    envelope: Envelope = Field(
        Envelope.NONE, description="debezium: the row is the `after` of a change event"
    )
    read_only: bool = Field(
        default=False, description="true: publish the other regions' rows, and load none here"
    )
    key_format: DataFormat = Field(DataFormat.AUTO, description="how the producers serialize keys")
    value_format: DataFormat = Field(
        DataFormat.AUTO, description="how the producers serialize values"
    )
    headers: list[Annotated[str, Field(min_length=1, max_length=HEADER_CHARACTERS_MAX)]] = Field(
        [], max_length=HEADERS_MAX, description="those that a row keeps, besides Spring's types"
    )
    partitions: int = Field(
        0, ge=0, le=PARTITIONS_MAX, description="of the output; 0 for as many as the input has"
    )
    old_rows: OldRows = Field(
        OldRows.ASK,
        description="what to do with old rows that the table may have deleted and forgotten; it "
        "holds once, for what the input has when a node first reads this",
    )

    @model_validator(mode="before")
    @classmethod
    def _from_name(cls, value: Any) -> Any:
        return {"topic": value} if isinstance(value, str) else value

    @property
    def table(self) -> Table:
        """What it declares."""
        return Table.from_setting(self.topic, self.model_dump())

    @property
    def roles(self) -> set[str]:
        """How a node tells its group of it."""
        roles = {self.table.role}
        if "envelope" not in self.model_fields_set:
            roles.add(UNSTATED_ROLE + self.topic)
        if self.old_rows is not OldRows.ASK:
            roles.add(f"{OLD_ROWS_ROLE}{self.topic}:{self.old_rows}")
        return roles


def table_problems(tables: Sequence[TableConfig]) -> Iterator[ConfigError]:
    """Yield what is wrong with `state.tables`."""
    for topic, count in Counter(table.topic for table in tables).items():
        if count > 1:
            yield ConfigError("state.tables", topic, "name each topic once")
        try:
            check_topic(topic)
        except TableError as error:
            yield ConfigError("state.tables", topic, str(error).partition(": ")[2])
