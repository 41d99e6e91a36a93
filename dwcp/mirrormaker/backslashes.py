"""Reads properties, and catches the backslashes that are missing or too many. Pure."""

import re
from typing import Final

from dwcp.inputs.properties import property_entries, written_entries
from dwcp.mirrormaker.keys import CLIENT_KEY, FLOW_KEY, SELECTION
from dwcp.mirrormaker.model import Scope, Setting, cut

_OTHER_LISTS: Final = ("clusters", "properties.exclude", "properties.blacklist", ".transactions")
# A line that would be an entry of its own. `host:port` and the end of Base64 do not count.
_ENTRY: Final = re.compile(
    r"(topics|groups|clusters|enabled|[\w>-]++(\.[\w>-]++)++)(\s*=|:\s)"
    r"|[\w.>-]*\.(password|secret|jaas\.config|keystore\.key)[\s:]"
)
# A key with its separator, a known key without a value, or a comment of another format.
_NO_ITEM: Final = re.compile(
    rf"[^=:(]*+[=:]|(?=[\w.>-]++$)([\w>-]++\.)?({FLOW_KEY}|{CLIENT_KEY})$|[/;]|\[\w++\]$|\W*+$"
)


def checked_properties(text: str) -> Scope:
    """Return the settings of a properties file; raises TextError."""
    entries = [Setting(key, value, line=line) for line, key, value in property_entries(text)]
    file = Scope({entry.key: entry for entry in entries})
    overridden = {e.key: e.line for e in entries if file.settings[e.key].value != e.value}
    for key, line in overridden.items():
        file.warn(key, f"it overrides line {line}, as in MirrorMaker")
    written, file_lines = [lines for _, lines in written_entries(text)], text.split("\n")
    for index, (entry, lines) in enumerate(zip(entries, written, strict=True), 1):
        _check_joined_lines(entry, lines)
        is_list = SELECTION.search(entry.key) or entry.key.endswith(_OTHER_LISTS)
        if is_list and index < len(entries) and _has_only_items(written[index][0]):
            _refuse_broken_list(entry, lines, entries[index].line, file_lines)
    return file


def _check_joined_lines(setting: Setting, lines: list[str]) -> None:
    for number, line in enumerate(lines, setting.line):
        # The options of a JAAS entry do look like keys.
        if number > setting.line and _ENTRY.match(line) and not setting.key.endswith("jaas.config"):
            setting.value = cut(setting.value)
            setting.slip = f"remove the backslash at the end of line {number - 1}"
            setting.refuse("the next line has become a part of its value")
            return
        escapes = line.replace("\\\\", "")
        if escapes.rstrip().endswith("\\"):
            setting.slip = f"remove the space after the backslash on line {number}"
        if SELECTION.search(setting.key) and (escape := re.search(r"\\[dDwWsS]", escapes)):
            setting.warn(f"{escape[0]} reads as the letter {escape[0][1]}: write two backslashes")


def _has_only_items(line: str) -> bool:
    items = line.partition(" #")[0].rstrip("\\ \t")
    is_prose = any(len(item.split()) > 1 for item in re.split("[,|]", items))
    return not (is_prose or _NO_ITEM.match(items))


def _refuse_broken_list(
    setting: Setting, lines: list[str], stray_line: int, file_lines: list[str]
) -> None:
    last_line = setting.line + len(lines) - 1
    between = file_lines[last_line : stray_line - 1]
    is_open = not setting.value or setting.value.endswith((",", "|"))
    if any("=" in comment for comment in between) and not is_open:
        return  # the rest of an entry that is commented out
    if not lines[-1]:
        remedy = f"remove the empty line {last_line}"
    else:
        needs_comma = not is_open and file_lines[stray_line - 1].lstrip()[0] not in ",|"
        remedy = f"end line {last_line} with {'a comma and ' * needs_comma}a backslash"
    setting.slip = (setting.slip or remedy) + ", and remove the lines between" * bool(between)
    setting.refuse(f"line {stray_line} seems to continue this list, but would be ignored")
