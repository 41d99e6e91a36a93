"""Values on a command line."""

import json
from typing import Any

from schemas.errors import InvalidChangeError


def json_or_text(text: str) -> Any:
    """Read a value as JSON, and as plain text where it is none.

    Raises:
        InvalidChangeError: It is JSON that Python cannot read, and must not pass for text.
    """
    try:
        return json.loads(text)
    except json.JSONDecodeError:
        return text
    except (ValueError, RecursionError) as error:
        remedy = "it has too many digits or levels: put it in double quotes to store it as a string"
        raise InvalidChangeError("value", text, remedy) from error
