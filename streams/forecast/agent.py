"""The Faust agent `predict_bandwidth`: reads `dwcp.links`, writes `dwcp.forecasts`.

Every node forecasts the links that it sends on, so it reads `dwcp.links` whole, beside the consumer
group, which would give the topic to one node of the region. What a link has taught stands in its
newest record of `dwcp.forecasts` (compacted): a node that starts goes on from there.
"""

import asyncio
from collections.abc import Awaitable, Callable
from typing import Any, Final

import structlog

from connectors.follower import Follower, Update
from connectors.log import Log, NewRecord
from connectors.records import records_until
from connectors.retries import Retries
from connectors.supervisor import in_module, supervised
from schemas.errors import EventError
from schemas.registry import Record, decode_event, encode_event
from streams import topics
from streams.forecast.features import Observation
from streams.forecast.links import LinkForecasts, observation_of
from streams.forecast.models import load_river
from transport.amst.capacity import Capacity

log = structlog.get_logger(__name__)

RIVER_AFTER_SAMPLES: Final = 10  # a node whose links are never full has no use for the import
HISTORY_RECORDS_MAX: Final = 1_000_000


class GuardedForecasts:
    """Keeps a bug in forecasts from the node and its links, which can steer without them."""

    def __init__(self, forecasts: LinkForecasts) -> None:
        self.forecasts = forecasts
        self._retries = Retries("forecast.failed", on=Exception)

    async def learn(self, sample: Record, log_: Log) -> None:
        """See the function `learn`."""
        with in_module("forecast"), self._retries.occasion():
            await learn(self.forecasts, sample, log_)
            return
        self.forecasts.forget(sample["peer"])  # its model may be changed only in part

    def capacity(self, peer: str) -> Capacity | None:
        """See `LinkForecasts`."""
        return self._ask(peer, lambda: self.forecasts.capacity(peer))

    def measure(self, peer: str, bytes_s: float) -> Capacity | None:
        """See `LinkForecasts`."""
        return self._ask(peer, lambda: self.forecasts.measure(peer, bytes_s))

    def _ask(self, peer: str, call: Callable[[], Capacity | None]) -> Capacity | None:
        with in_module("forecast"), self._retries.occasion():
            return call()
        self.forecasts.forget(peer)
        return None


def add_forecasts(app: Any, guarded: GuardedForecasts, log_: Log) -> None:
    """Add the agent that teaches `guarded` to a Faust app that has not started."""
    forecasts = guarded.forecasts
    samples = app.channel()

    async def predict_bandwidth(stream: Any) -> None:
        """Learn from each sample of this node's links, and write the forecasts that change."""
        async for sample in stream:
            await guarded.learn(sample, log_)

    async def read_links() -> None:
        await follow_samples(forecasts, log_, lambda sample: samples.send(value=sample))

    app.agent(samples, name="predict_bandwidth")(predict_bandwidth)
    app.task(supervised(read_links))


async def learn(forecasts: LinkForecasts, sample: Record, log_: Log) -> None:
    """Learn from a sample, and write its link's forecast if that has changed."""
    record = forecasts.learn(sample) or forecasts.unwritten.pop(sample["peer"], None)
    if record is None:
        return
    with Retries("forecast.lost", is_optional=True, peer=record["peer"]).occasion():
        value = encode_event("Forecast", record)
        await log_.append(topics.FORECASTS, 0, [NewRecord(_key(record), value)])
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

    await Follower(log_, topics.LINKS, only_new=True, on=Exception).run(on_update)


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
