"""What the listener needs to accept sessions."""

from collections.abc import Callable, Sequence
from dataclasses import dataclass

from streams.links.channel import InboundFactory
from transport.aio.tls import LinkTls
from transport.session.events import Identity, LinkSettings
from transport.session.nodes import NamedNode


@dataclass(frozen=True, slots=True)
class InboundSettings:
    """What the receiver needs; see `streams.links.io.outbound_settings.OutboundSettings`.

    Attributes:
        channels: Make the features' channels for each session.
        on_baseline: Told region and record of each baseline that a peer made.
        find: Returns a baseline that is held here, by its name.
        nodes: Returns those of our region; none until this node has joined their group.
    """

    identity: Callable[[], Identity]
    settings: LinkSettings
    channels: Sequence[InboundFactory]
    tls: LinkTls | None = None
    on_baseline: Callable[[str, bytes], None] = lambda _region, _record: None
    find: Callable[[int], bytes | None] = lambda _: None
    nodes: Callable[[], tuple[NamedNode, ...]] = tuple
