"""The regions whose links were refused lately because they are no peers. Pure."""

from typing import Final

from schemas.ids import is_region

STRANGERS_MAX: Final = 8


class Strangers:
    """Keeps the latest few. Callers choose their names, and on a plain link anybody can call.

    Args:
        kept_s: How long one counts after its last call.
    """

    def __init__(self, kept_s: float) -> None:
        self._kept_s = kept_s
        self._called_s: dict[str, float] = {}  # the latest last

    def note(self, region: str, now_s: float) -> None:
        """Note a call, unless no region can have that name."""
        if not is_region(region):
            return
        self._called_s.pop(region, None)
        self._called_s[region] = now_s
        if len(self._called_s) > STRANGERS_MAX:
            del self._called_s[next(iter(self._called_s))]

    def recent(self, now_s: float) -> set[str]:
        """Return those that still call."""
        since_s = now_s - self._kept_s
        return {region for region, called_s in self._called_s.items() if called_s > since_s}
