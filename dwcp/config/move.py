"""The settings of images that move."""

from pathlib import Path

from pydantic import Field

from dwcp.config.access import Section


class MoveConfig(Section):
    """Images of disks and memory, moved between nodes of different regions."""

    folder: Path | None = Field(
        None,
        description="absolute directory of outgoing and incoming images; none: `dwcp move` is off",
    )
