"""The Faust agent `predict_bandwidth`: reads `dwcp.links`, writes `dwcp.forecasts`.

Every node forecasts the links that it sends on, so it reads `dwcp.links` whole, beside the consumer
group, which would give the topic to one node of the region. What a link has taught stands in its
newest record of `dwcp.forecasts` (compacted): a node that starts goes on from there.
"""

import asyncio
import contextlib
from collections.abc import Awaitable, Callable, Iterator, Mapping
from typing import Any, Final

import structlog
from aiohttp import web

from connectors.follower import Follower, Update
from connectors.log import Log, NewRecord
from connectors.records import records_until
from schemas.errors import EventError, LogError
from schemas.registry import Record, decode_event, encode_event
from streams import topics
from streams.forecast.features import Observation
from streams.forecast.links import LinkForecasts, observation_of
from streams.forecast.models import load_river
from transport.amst.capacity import Capacity

log = structlog.get_logger(__name__)

RIVER_AFTER_SAMPLES: Final = 10  # a node whose links are never full has no use for the import
HISTORY_RECORDS_MAX: Final = 1_000_000


def add_forecasts(
    app: Any,
    forecasts: LinkForecasts,
    estimates: Callable[[], Mapping[str, Capacity]],
    log_: Log,
    fail: Callable[[BaseException], None],
) -> None:
    """Add the agent and `GET /forecasts` to a Faust app.

    Args:
        app: The app; not started.
        forecasts: What the agent teaches.
        estimates: Returns the capacities that are known, by peer.
        log_: The region's log.
        fail: Told of errors that must end the node.
    """
    samples = app.channel()

    async def predict_bandwidth(stream: Any) -> None:
        async for sample in stream:
            with _failing(fail):
                await learn(forecasts, sample, log_)

    async def read_links() -> None:
        with _failing(fail):
            await follow_samples(forecasts, log_, lambda sample: samples.send(value=sample))

    async def show(_: web.Request) -> web.Response:
        return web.json_response(forecasts.to_json(estimates()))

    app.agent(samples, name="predict_bandwidth")(predict_bandwidth)
    app.task(read_links)
    app.web.web_app.router.add_get("/forecasts", show)


async def learn(forecasts: LinkForecasts, sample: Record, log_: Log) -> None:
    """Learn from a sample, and write its link's forecast if that has changed."""
    record = forecasts.learn(sample) or forecasts.unwritten.pop(sample["peer"], None)
    if record is None:
        return
    try:
        value = encode_event("Forecast", record)
        await log_.append(topics.FORECASTS, 0, [NewRecord(_key(record), value)])
    except LogError as error:
        log.warning("forecast.lost", peer=record["peer"], error=str(error))
    is_due = forecasts.model == "river" and record["sample_count"] >= RIVER_AFTER_SAMPLES
    if is_due and forecasts.make_expert is None:
        try:
            forecasts.make_expert = await asyncio.to_thread(load_river)
        except ImportError as error:  # replication must not stop for a forecast
            log.error("forecast.model_missing", model="river", error=str(error))  # noqa: TRY400
            forecasts.model = "pool"
        else:
            log.info("forecast.model_loaded", model="river")


async def read_history(log_: Log) -> dict[str, list[Observation]]:
    """Return the saturated seconds in `dwcp.links`, by `region/node/peer`.

    Raises:
        LogError: The topic cannot be read.
    """
    starts = await log_.start_offsets(topics.LINKS)
    ends = await log_.end_offsets(topics.LINKS)
    recent = {part: max(start, ends[part] - HISTORY_RECORDS_MAX) for part, start in starts.items()}
    links: dict[str, list[Observation]] = {}
    async for _, record in records_until(log_, topics.LINKS, recent, ends):
        sample = _event("LinkSample", record.value)
        if sample is not None and (observation := observation_of(sample)) is not None:
            links.setdefault(_key(sample).decode(), []).append(observation)
    return links


async def follow_samples(
    forecasts: LinkForecasts, log_: Log, on_sample: Callable[[Record], Awaitable[None]]
) -> None:
    """Restore the forecasts, then deliver every new `LinkSample` until cancelled."""

    async def on_update(update: Update) -> None:
        if update.is_first:
            await restore(forecasts, log_)
        for record in update.records:
            if (sample := _event("LinkSample", record.value)) is not None:
                await on_sample(sample)

    await Follower(log_, topics.LINKS, only_new=True).run(on_update)


async def restore(forecasts: LinkForecasts, log_: Log) -> None:
    """Go on from what stands in `dwcp.forecasts`.

    Raises:
        LogError: It cannot be read.
    """
    starts = await log_.start_offsets(topics.FORECASTS)
    ends = await log_.end_offsets(topics.FORECASTS)
    newest: dict[bytes | None, Record] = {}
    async for _, record in records_until(log_, topics.FORECASTS, starts, ends):
        found = _event("Forecast", record.value)
        if found is not None:
            newest[record.key] = found
    for reason in forecasts.restore(newest.values()):
        log.warning("forecast.not_restored", reason=reason)


def _event(name: str, value: bytes | None) -> Record | None:
    """Return an event of this kind; whatever else may stand there is passed over."""
    try:
        found, record = decode_event(value or b"")
    except EventError as error:
        log.warning("forecasts.unreadable", wanted=name, error=str(error))
        return None
    return record if found == name else None


def _key(record: Record) -> bytes:
    return "/".join((record["region"], record["node"], record["peer"])).encode()


@contextlib.contextmanager
def _failing(fail: Callable[[BaseException], None]) -> Iterator[None]:
    """End the node on a bug of ours, before Faust restarts what failed."""
    try:
        yield
    except Exception as error:
        fail(error)
        raise
