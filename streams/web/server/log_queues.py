"""Until the log routes are declared."""

from streams.web.server.legacy import outside_queue, queue_again  # noqa: F401
