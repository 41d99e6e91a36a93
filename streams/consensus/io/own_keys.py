"""Linearizable keys for the node's own use."""

import json
from typing import Any

from schemas.consensus_errors import LeaderError, UnavailableError
from streams.consensus.commands import command_of, explained
from streams.consensus.io.region_keys import RegionKeys
from streams.consensus.machine import Answer, Command


class OwnKeys:
    """Keys with JSON values, reserved ones too. Any refusal but a conflict is UnavailableError."""

    def __init__(self, keys: RegionKeys) -> None:
        self._keys = keys

    async def get(self, key: str) -> tuple[Any, int]:
        """Return value and version."""
        answer = await self._ask(Command("get", key))
        return json.loads(answer.value or "null"), answer.version

    async def swap(self, key: str, value: Any, version: int) -> bool:
        """Write a value if the key still has this version."""
        answer = await self._ask(command_of(key, {"value": value, "expected": version}))
        return not answer.refusal

    def last_read(self, prefix: str) -> dict[str, Any]:
        """Return the values below a key-space's prefix, as this node last read them."""
        values = self._keys.agent_of(f"{prefix}*").values(prefix)
        return {name: json.loads(text) for name, text in values.items()}

    def led(self, prefix: str) -> dict[str, Any]:
        """Return the values below a key-space's prefix; none unless this node leads its group."""
        try:
            agent = self._keys.agent_of(f"{prefix}*")
        except UnavailableError:
            return {}
        return self.last_read(prefix) if agent.is_leader else {}

    async def _ask(self, command: Command) -> Answer:
        try:
            answer = await self._keys.ask(command)
        except LeaderError as error:
            raise UnavailableError(f"{command.key}: {error}") from error
        if answer.refusal not in ("", "Conflict"):
            raise UnavailableError(f"{command.key}: {explained(command.key, answer)}")
        return answer
