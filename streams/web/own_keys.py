"""Linearizable keys for the node's own use, through whichever node leads their group."""

import json
from http import HTTPStatus
from typing import Any

from schemas.consensus_errors import UnavailableError
from streams.web.consensus import KeyRoutes


class OwnKeys:
    """Implements `streams.resources.io.lending.Keys`."""

    def __init__(self, routes: KeyRoutes) -> None:
        self._routes = routes

    async def get(self, key: str) -> tuple[Any, int]:
        """Return value and version."""
        answer = await self._ask(key, None)
        return answer["value"], answer["version"]

    async def swap(self, key: str, value: Any, version: int) -> bool:
        """Write a value if the key still has this version."""
        return "error" not in await self._ask(key, {"value": value, "expected": version})

    def last_read(self, prefix: str) -> dict[str, Any]:
        """Return the values below a key-space's prefix, as this node last read them."""
        values = self._routes.agent_of(f"{prefix}*").values(prefix)
        return {name: json.loads(text) for name, text in values.items()}

    def led(self, prefix: str) -> dict[str, Any]:
        """Return the values below a key-space's prefix; none unless this node leads its group."""
        try:
            agent = self._routes.agent_of(f"{prefix}*")
        except UnavailableError:
            return {}
        return self.last_read(prefix) if agent.is_leader else {}

    async def _ask(self, key: str, body: dict[str, Any] | None) -> dict[str, Any]:
        response = await self._routes.execute(key, body)
        answer: dict[str, Any] = json.loads(response.text or "")
        if response.status != HTTPStatus.OK and answer["error"]["reason"] != "Conflict":
            raise UnavailableError(f"{key}: {answer['error']['message']}")
        return answer
