r"""URLs whose paths hold names, which must arrive as they are.

Routes match a name with `[\s\S]+`, because `.+` stops at a line break.
"""

from typing import Final
from urllib.parse import quote, unquote, urlsplit

from yarl import URL

from schemas.changes import check_text

PATH_HEADER: Final = "Dwcp-Path"


def named_path(route: str, name: str) -> str:
    """Return a route's path for an id or key; send it with `exact_url`.

    Raises:
        InvalidChangeError: The name is no Unicode.
    """
    check_text("name", name)
    return f"{route}/{quote(name, safe='')}"


def path_headers(target: str) -> dict[str, str]:
    """Repeat a path that a proxy might normalise, so that the node can refuse another one."""
    path = unquote(target.partition("?")[0])
    return {PATH_HEADER: quote(path)} if "//" in path or "/." in path else {}


def exact_url(text: str) -> URL:
    """Return a URL that keeps the segments `.` and `..`, which aiohttp would resolve."""
    url, path = URL(text), urlsplit(text).path
    if not {".", ".."} & {part.lower().replace("%2e", ".") for part in path.split("/")}:
        return url
    return URL(f"{url.origin()}{path}?{url.raw_query_string}", encoded=True)
