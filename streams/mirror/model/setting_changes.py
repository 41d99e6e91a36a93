"""What mirroring back does to a topic's settings, as a plan lists it. Pure."""

from pydantic import BaseModel


class SettingChange(BaseModel, frozen=True):
    """One setting of a topic that becomes a mirror topic.

    Attributes:
        old: None if Kafka reports no value.
        is_kept: `new` is only the source's value: copying it could delete records.
        is_restored: The next promotion gives `old` back.
    """

    region: str
    topic: str
    setting: str
    old: str | None
    new: str | None
    is_kept: bool = False
    is_restored: bool = False

    @property
    def effect(self) -> str:
        """What happens, without the topic's name."""
        old = "the default" if self.old is None else self.old
        if self.is_kept:
            return f"{self.setting} stays {old}, although the other region has {self.new}"
        until = ", until it is promoted" if self.is_restored else ""
        return f"{self.setting} changes from {old} to {self.new}{until}"

    def __str__(self) -> str:
        return f"{self.topic} in {self.region}: {self.effect}"
