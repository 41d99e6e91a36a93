"""Serves the operations on baselines."""

from typing import Final

from aiohttp import web

from schemas.changes import check_text, dump_value
from schemas.errors import InvalidChangeError
from streams.links.io.baselines import Baselines
from streams.web.api.fields import Query
from streams.web.api.links import BASELINES, MAKE_BASELINE, PostedBaseline
from streams.web.server.call import Call
from streams.web.server.dispatcher import bind

ID_BYTES_MAX: Final = 200
DATA_BYTES_MIN: Final = 8  # zstd ignores a shorter dictionary
DATA_BYTES_MAX: Final = 1 << 20


def add_routes(app: web.Application, baselines: Baselines) -> None:
    """Add the routes."""

    async def show(_: Call) -> object:
        return baselines.to_json()

    async def make(call: Call[Query, PostedBaseline]) -> object:
        if call.body.model_fields_set:
            return await baselines.post(*_id_and_content(call.body))
        await baselines.withdraw()
        return await baselines.make()

    bind(app, BASELINES, show)
    bind(app, MAKE_BASELINE, make)


def _id_and_content(body: PostedBaseline) -> tuple[str, bytes]:
    if not body.id or check_text("id", body.id) > ID_BYTES_MAX:
        raise InvalidChangeError("id", body.id, f"give 1 to {ID_BYTES_MAX} bytes")
    if (body.data is None) == ("data_base64" not in body.model_fields_set):
        raise InvalidChangeError("data", body.data, "give either data or data_base64")
    content = body.data_base64
    if body.data is not None:
        text = dump_value("data", body.data)
        content = (body.data if isinstance(body.data, str) else text).encode()
    if not DATA_BYTES_MIN <= len(content) <= DATA_BYTES_MAX:
        remedy = f"give {DATA_BYTES_MIN} to {DATA_BYTES_MAX:,} bytes"
        raise InvalidChangeError("data", f"{len(content):,} bytes", remedy)
    return body.id, content
