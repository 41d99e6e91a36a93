"""The settings of baselines."""

from pydantic import Field

from dwcp.config.access import Section


class BaselineConfig(Section):
    """What both ends of a link hold before a flow begins, so that a new link is cheap, too."""

    interval_s: float = Field(
        300.0,
        ge=0,
        allow_inf_nan=False,
        description="time between checks that drop old baselines, renew a posted one and make "
        "automatic ones; 0: never",
    )
    size_kib: int = Field(100, ge=1, le=1_024, description="size of one baseline")
    memory_mib: int = Field(16, ge=1, le=1_024, description="baseline cache size per region")
    chain_max: int = Field(10, ge=0, le=100, description="maximum deltas between full baselines")
