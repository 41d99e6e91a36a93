"""topics.md: the record keys of `dwcp.settings`."""

from streams.settings_keys import SettingPrefix
from tests.harness.reference._markdown import table


def _settings_keys():
    rows = ((f"`{prefix.layout}`", prefix.kind.value, prefix.content) for prefix in SettingPrefix)
    return table(("key", "kind", "holds"), rows)


PARTS = {"settings keys": _settings_keys}
