"""Faust's pages on loopback: who may read the tables, and how workers reach each other."""

from typing import Any

from aiohttp import web
from aiohttp.typedefs import Handler
from faust.app import router
from yarl import URL

from schemas.addresses import is_loopback
from streams.web.server.local_access import refusal_of
from streams.web.server.statuses import json_error


@web.middleware
async def guard_tables(request: web.Request, handler: Handler) -> web.StreamResponse:
    """Serve Faust's pages of tables as a node without tokens would. An app guards its own pages."""
    resource = request.match_info.route.resource
    is_table = resource is not None and resource.canonical.startswith("/table/")
    if is_table and (refusal := refusal_of(request)):
        remedy = "serve the table from a page of your own, with a login"
        return json_error(403, "Forbidden", f"/table/ {refusal}: {remedy}")
    return await handler(request)


class Router(router.Router):  # type: ignore[misc] # faust is untyped
    """Reaches this machine's other workers on loopback, although they advertise its name.

    If they advertised loopback, each would take a worker of another machine for itself.
    """

    def key_store(self, table_name: str, key: Any) -> URL:
        """See `faust.app.router.Router`."""
        return self._reachable(super().key_store(table_name, key))

    def external_topic_key_store(self, topic: Any, key: Any) -> URL:
        """See `faust.app.router.Router`."""
        return self._reachable(super().external_topic_key_store(topic, key))

    def _reachable(self, url: URL) -> URL:
        conf = self.app.conf
        is_sibling = url.host == conf.NODE_HOSTNAME.lower() and url != conf.canonical_url
        return url.with_host(conf.web_bind) if is_sibling and is_loopback(conf.web_bind) else url
