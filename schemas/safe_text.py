"""Errors as logs, health and the audit log show them: without users' values.

No erasure reaches those places. So `str(error)` is only for the caller and for dead letters, and
everything else gets `safe_text(error)`. Log events and problems pass `without_values`, which also
finds an error's full text where a caller has formatted it into a string.
"""

import dis
import re
import sys
import traceback
from collections.abc import Callable, Iterator
from itertools import islice
from typing import Final

from schemas.errors import ConfigError, DwcpError, recently_formatted

HIDDEN: Final = "***"

_CHAIN_MAX: Final = 16  # errors, with their causes and the members of groups
_QUOTE_MIN: Final = 4  # characters; a shorter message would match by chance
# These speak of the machine, the code or a login. Other libraries' errors quote their input.
_PLAIN_TYPES: Final = (OSError, MemoryError, RecursionError, ImportError, NameError, AttributeError)
_PLAIN_PACKAGES: Final = ("aiokafka.", "botocore.", "gssapi.")
_OWN_PACKAGES: Final = ("connectors.", "dwcp.", "schemas.", "streams.", "transport.")
_OWN_PARSERS: Final = "schemas.text."

# Each pattern consumes what it has searched even if it finds no secret, so its time is linear.
_URL_LOGIN: Final = re.compile(r"://(?:(?P<secret>\S+)(?=@)|\S*)")
_ADDRESS_LOGIN: Final = re.compile(
    r"(?<![^\s'\"])(?=[^\s'\"/:]+:)(?:(?P<secret>[^:]+:[^\s/]+)(?=@[\w.:\[\]-]+:\d)|[^\s/]+)"
)
_URL_QUERY: Final = re.compile(r"://[^\s?]+(?:\?(?P<secret>[^\s'\"]*[^\s'\":,)]))?")
_URL_PATH: Final = re.compile(r"(://[^\s/]+/)[^\s'\"]+")


def safe_text(error: BaseException) -> str:
    """Return an error's message without users' values, also where it quotes its causes."""
    text = _own_text(error)
    if type(error) is not ConfigError:  # its causes are about the operator's own files
        for cause in islice(_chain(error), 1, None):
            text = _unquoted(text, cause, _own_text(cause))
    return without_credentials(text)


def without_values(text: str, subject: BaseException | None = None) -> str:
    """Replace the errors that a text quotes: `subject`, the one being handled, and recent ones."""
    current = _chain(subject or sys.exception(), has_causes=False)
    quoted = [error for error in (*current, *recently_formatted()) if _quotes(text, error)]
    # One message may be a part of another, which would then no longer be found.
    for error in sorted(quoted, key=lambda error: -len(_printed(error))):
        text = _unquoted(text, error, safe_text(error))
    return without_credentials(text)


def without_credentials(text: str) -> str:
    """Hide the logins and queries of the URLs and addresses in a text."""
    if "@" in text:
        text = _ADDRESS_LOGIN.sub(_without_secret, _URL_LOGIN.sub(_without_secret, text))
    return _URL_QUERY.sub(_without_secret, text) if "?" in text else text


def without_paths(text: str) -> str:
    """Hide the paths of the URLs in a text, because a forwarded request names its entity."""
    return _URL_PATH.sub(rf"\1{HIDDEN}", text)


def safe_traceback(error: BaseException) -> str:
    """Return the frames of an error and its causes, the outermost last, each with its safe text."""
    parts = []
    for link in reversed([*_chain(error)]):
        frames = "".join(traceback.format_tb(link.__traceback__))
        name, text = type(link).__name__, safe_text(link)
        line = name if text in ("", name) else f"{name}: {text}"
        parts.append(f"Traceback (most recent call last):\n{frames}{line}")
    return "\n\nThat led to:\n\n".join(parts)


def _without_secret(found: re.Match[str]) -> str:
    return found[0].removesuffix(found["secret"]) + HIDDEN if found["secret"] else found[0]


def _printed(error: BaseException, form: Callable[[object], str] = str) -> str:
    """Return "" if an error cannot be printed, as with a huge integer: logging it must not fail."""
    try:
        return form(error)
    except Exception:  # noqa: BLE001 - `__str__` may be anybody's code
        return ""


def _own_text(error: BaseException) -> str:
    if isinstance(error, DwcpError):
        return error.text_without_values or _printed(error)
    if isinstance(error, _PLAIN_TYPES) or type(error).__module__.startswith(_PLAIN_PACKAGES):
        return without_paths(_printed(error))
    return _printed(error) if _has_known_wording(error) else type(error).__name__


def _has_known_wording(error: BaseException) -> bool:
    """Tell `raise ValueError(...)` in our code from the errors of `int(text)` or `table[key]`."""
    last = error.__traceback__
    if last is None:
        return False
    while last.tb_next is not None:
        last = last.tb_next
    module: str = last.tb_frame.f_globals.get("__name__") or ""
    if isinstance(error, RuntimeError) and module == "threading":  # "can't start new thread"
        return True
    if not module.startswith(_OWN_PACKAGES) or module.startswith(_OWN_PARSERS):
        return False
    is_raised = dis.opname[last.tb_frame.f_code.co_code[last.tb_lasti]] == "RAISE_VARARGS"
    return is_raised and not isinstance(error, KeyError)


def _chain(error: BaseException | None, *, has_causes: bool = True) -> Iterator[BaseException]:
    """Yield an error, the members of groups, and the causes of each."""
    found = [] if error is None else [error]
    for link in islice(found, _CHAIN_MAX):  # the list grows meanwhile
        yield link
        members = link.exceptions if isinstance(link, BaseExceptionGroup) else ()
        causes = [link.__cause__ or link.__context__] if has_causes else []
        found += [one for one in (*members, *causes) if one is not None and one not in found]


def _quotes(text: str, error: BaseException) -> list[str]:
    """Return the forms of an error that a text has. A `repr` may copy a whole input."""
    forms = (repr, str) if type(error).__name__ in text else (str,)
    printed = (_printed(error, form) for form in forms)
    return [quote for quote in printed if len(quote) >= _QUOTE_MIN and quote in text]


def _unquoted(text: str, error: BaseException, safe: str) -> str:
    if safe != _printed(error):
        for quote in _quotes(text, error):
            text = text.replace(quote, safe)
    return text
