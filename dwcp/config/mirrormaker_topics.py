"""The settings of MirrorMaker-compatible heartbeats and checkpoints."""

from typing import Annotated

from pydantic import Field

from dwcp.config.access import Section
from streams.mirror.protocol.mirrormaker_records import MirrorMakerTopics

_NamePart = Annotated[str, Field(pattern=r"^[A-Za-z0-9._-]*$", max_length=100)]
_Interval = Annotated[float, Field(ge=0.1, allow_inf_nan=False)]


class MirrorMakerTopicsConfig(Section):
    """What a region writes about one source region, for tools built on MirrorMaker 2."""

    source_alias: _NamePart | None = Field(None, description="default: the source region's name")
    target_alias: _NamePart | None = Field(None, description="default: this region's name")
    separator: _NamePart = Field(".", description="as replication.policy.separator")
    heartbeats: bool = Field(default=True, description="whether to write heartbeats")
    heartbeat_interval_s: _Interval = Field(1.0, description="time between heartbeats")
    checkpoints: bool = Field(default=True, description="whether to write checkpoints")
    checkpoint_interval_s: _Interval = Field(60.0, description="least time between checkpoints")
    sync_group_offsets: bool = Field(
        default=True, description="false: groups' offsets are committed here only by a failover"
    )

    def topics(self, source: str, region: str) -> MirrorMakerTopics:
        """Return the settings, with the regions' names where no alias is given."""
        aliases = {"source_alias": source, "target_alias": region}
        return MirrorMakerTopics(**aliases | self.model_dump(exclude_none=True))
