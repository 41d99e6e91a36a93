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
        description="what to do with old rows that the table may have deleted and forgotten",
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
        is_stated = "envelope" in self.model_fields_set
        return {self.table.role} if is_stated else {self.table.role, UNSTATED_ROLE + self.topic}


def table_problems(tables: Sequence[TableConfig]) -> Iterator[ConfigError]:
    """Yield what is wrong with `state.tables`."""
    for topic, count in Counter(table.topic for table in tables).items():
        if count > 1:
            yield ConfigError("state.tables", topic, "name each topic once")
        try:
            check_topic(topic)
        except TableError as error:
            yield ConfigError("state.tables", topic, str(error).partition(": ")[2])
