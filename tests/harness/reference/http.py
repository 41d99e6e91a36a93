"""http.md: the routes."""

from streams.web.api.operation import all_operations
from tests.harness.reference._markdown import table


def _routes():
    published = (operation for operation in all_operations() if operation.is_published)
    rows = ((f"`{operation.name}`", operation.summary) for operation in published)
    return table(("route", "purpose"), rows)


PARTS = {"routes": _routes}
