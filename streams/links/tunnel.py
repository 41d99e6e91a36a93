"""What users of a tunnel need of it. A node without links can import this alone."""

from typing import Protocol


class Tunnel(Protocol):
    """Ordered messages to and from another region.

    Attributes:
        path: The regions from the target to the source.
    """

    path: tuple[str, ...]

    def send(self, body: bytes) -> None:
        """Send a message."""

    async def receive(self) -> bytes:
        """Wait for a message; raises `DwcpError` when the tunnel has closed."""

    def close(self) -> None:
        """Close both ends."""
