"""The reasons with which the web server refuses a request, each with its status."""

from typing import Final, NamedTuple


class StatusReason(NamedTuple):
    """The first two arguments of `AnsweredError` and `json_error`."""

    status: int
    reason: str


BAD_BODY: Final = StatusReason(400, "BadBody")
"""The body cannot be read."""
NO_KEYS: Final = StatusReason(400, "NoKeys")
"""The node has no master key. Set `encryption.keys`."""
RESIDENCY: Final = StatusReason(403, "Residency")
"""Another region's node asked for data that a residency rule keeps from it."""
NOT_FOUND: Final = StatusReason(404, "NotFound")
"""There is no such entity, log, table, graph or request."""
MODULE_OFF: Final = StatusReason(404, "ModuleOff")
"""The route's module is off at this node."""
BODY_TOO_SLOW: Final = StatusReason(408, "BodyTooSlow")
"""The body took over 30 s."""
POSITION_EXPIRED: Final = StatusReason(410, "PositionExpired")
"""A watch from this position could miss changes. Clear your copy, and watch `from=start`."""
BODY_TOO_LARGE: Final = StatusReason(413, "BodyTooLarge")
"""The body is over its limit."""
TOO_MANY_REQUESTS: Final = StatusReason(429, "TooManyRequests")
"""The request has waited too long for its turn, and had no effect."""
GRAPHVIZ: Final = StatusReason(500, "Graphviz")
"""The graph cannot be drawn. Ask for `?format=dot`."""
CERTIFICATE_LAPSED: Final = StatusReason(503, "CertificateLapsed")
"""The client certificate has expired or lost its authority. Connect again with a valid one."""
TOO_MANY_CONNECTIONS: Final = StatusReason(503, "TooManyConnections")
"""The node has `web.connections_max` busy connections."""
