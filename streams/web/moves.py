"""Serves the operations on moves."""

from aiohttp import web

from streams.move.mover import Mover
from streams.move.status import Move, MoveOptions, MoveOrder
from streams.web.api import moves as api
from streams.web.api.fields import Query
from streams.web.region_moves import RegionMoves
from streams.web.server.call import Call
from streams.web.server.dispatcher import bind


def add_routes(app: web.Application, mover: Mover, region: RegionMoves) -> None:
    """Add the routes."""

    async def show(call: Call[api.MovesQuery]) -> api.Moves:
        return await region.survey() if call.query.scope == "region" else {"moves": mover.to_json()}

    async def start(call: Call[Query, api.MoveRequest]) -> Move:
        body = call.body
        order = MoveOrder(body.path, body.to, body.node, body.target_path)
        options = MoveOptions(body.dry_run, body.slow_down, body.skip_holes)
        return mover.start(order, options).to_json()

    async def cancel(call: Call[Query, api.MoveCancellation]) -> Move:
        if call.body.scope == "region":
            return await region.cancel(call.body.id)
        return (await mover.cancel(call.body.id)).to_json()

    bind(app, api.MOVES, show)
    bind(app, api.START_MOVE, start)
    bind(app, api.CANCEL_MOVE, cancel)
