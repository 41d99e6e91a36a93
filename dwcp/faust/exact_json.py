"""Faust's JSON with integers of any size.

Faust uses orjson wherever that is installed, as it is with DWCP. Beyond 64 bits, orjson refuses to
write an integer, and reads it as a float. All other values keep their bytes.
"""

import json
import re
from typing import Any, Final

from faust.utils import json as faust_json

_LONG_NUMBER: Final = re.compile(r"[0-9]{19}")
_fast_dumps: Final = faust_json.dumps
_fast_loads: Final = faust_json.loads


def install() -> None:
    """Replace the two functions behind Faust's codec `json` and its web pages, in this process."""
    faust_json.dumps, faust_json.loads = _dumps, _loads


def _dumps(value: Any, *args: Any, **options: Any) -> Any:
    try:
        return _fast_dumps(value, *args, **options)
    except TypeError:
        return json.dumps(
            value, default=faust_json.on_default, ensure_ascii=False, separators=(",", ":")
        ).encode()


def _loads(text: str | bytes, *args: Any, **options: Any) -> Any:
    if _LONG_NUMBER.search(text if isinstance(text, str) else str(text, "utf-8")):
        return json.loads(text)
    return _fast_loads(text, *args, **options)
