"""From samples in one topic to forecasts in another, whatever stands or happens there."""

import asyncio
from collections.abc import Collection, Sequence
from typing import Any

import pytest

from connectors.log import NewRecord
from connectors.memory import MemoryCluster, MemoryLog
from schemas.errors import LogError, LogUnavailableError
from schemas.registry import Record, decode_event, encode_event
from streams import topics
from streams.forecast.agent import follow_samples, learn, restore
from streams.forecast.links import LinkForecasts
from streams.placement.graph import Links
from streams.placement.rates import link_rates
from tests.harness.forecasts import link_sample
from tests.harness.waiting import until
from transport.amst.capacity import Capacity


class Log(MemoryLog):
    """A region's log whose next calls fail."""

    def __init__(self) -> None:
        cluster = MemoryCluster(lambda: 0)
        for spec in topics.topic_specs(topics.TopicSettings()):
            cluster.create(spec)
        super().__init__(cluster)
        self.failures: list[LogError] = []

    async def end_offsets(
        self, topic: str, partitions: Collection[int] | None = None
    ) -> dict[int, int]:
        if self.failures:
            raise self.failures.pop()
        return await super().end_offsets(topic, partitions)

    async def append(self, topic: str, partition: int, records: Sequence[NewRecord]) -> list[int]:
        if self.failures:
            raise self.failures.pop()
        return await super().append(topic, partition, records)


def forecasts(node: str = "ams-1") -> LinkForecasts:
    return LinkForecasts("ams", node, ["iad", "syd"])


def shown(one: LinkForecasts) -> dict[str, Any]:
    return {link["peer"]: link for link in one.to_json()["forecasts"]}


def taught(count: int = 100, rate_mbit_s: float = 80.0) -> tuple[LinkForecasts, Record]:
    one, record = forecasts(), None
    for second in range(count):
        record = one.learn(link_sample(second, rate_mbit_s))
    assert record is not None
    return one, record


def test_a_forecast_is_an_event_with_its_quality_beside_that_of_the_last_value() -> None:
    _, record = taught()

    name, decoded = decode_event(encode_event("Forecast", record))

    assert name == "Forecast"
    assert decoded["sample_count"] == 100
    half_a_minute = decoded["horizons"][2]
    assert half_a_minute["horizon_s"] == 30
    assert half_a_minute["predicted_mbit_s"] == pytest.approx(80)
    for name in ("accuracy", "last_value_accuracy", "coverage"):
        assert half_a_minute[name] == pytest.approx(1)


@pytest.mark.parametrize(
    "other",
    [
        {"is_app_limited": True},
        {"queue_bytes": 0, "unsent_bytes": 0},
        {"goodput_bytes_per_s": 0.0},
        {"goodput_bytes_per_s": float("nan")},
        {"node": "ams-2"},
        {"region": "fra"},
        {"peer": "nobody we know"},
    ],
    ids=str,
)
def test_what_says_nothing_of_our_links_is_not_learnt(other: dict[str, Any]) -> None:
    one = forecasts()

    assert one.learn(link_sample(1, 80.0, **other)) is None
    assert shown(one)["iad"]["sample_count"] == 0


def test_the_last_minutes_are_shown_without_the_state() -> None:
    one, _ = taught()

    link = shown(one)["iad"]

    assert "state" not in link
    assert len(link["history"]) == 100
    assert link["history"][-1]["predicted_mbit_s"] == pytest.approx(80)
    assert shown(one)["syd"]["horizons"] == []


def test_saturation_after_a_pause_does_not_go_on_from_the_old_level():
    link, _ = taught(100, 80.0)

    record = link.learn(link_sample(400, 45.0))

    assert record["horizons"][2]["predicted_mbit_s"] == pytest.approx(45)


@pytest.mark.parametrize(
    ("age_s", "bound", "rate", "is_measured"),
    [(60, None, 1e7, True), (660, None, 1e7, False), (660, 9e3, 1e7, False), (60, 3e7, 3e7, False)],
)
def test_placement_only_assumes_an_expired_forecast(age_s, bound, rate, is_measured):
    _, record = taught(100, 80.0)
    live = {("ams", "iad"): Capacity(bound, bound, is_lower_bound=True)} if bound else {}

    rates = link_rates([record], live, record["at_ms"] + 1_000 * age_s)

    assert rates.rows == [("ams", "iad", pytest.approx(rate)), ("iad", "ams", pytest.approx(rate))]
    assert rates.measured == [("ams", "iad")] * is_measured


def test_no_link_is_assumed_to_carry_less_than_it_has():
    live = {("a", "b"): Capacity(1e6, 1e6), ("a", "c"): Capacity(2e8, 2e8, is_lower_bound=True)}

    assert ("a", "c", 2e8) in link_rates([], live, 0).rows


async def test_a_node_goes_on_from_its_own_forecast_else_from_another_node_s() -> None:
    log = Log()
    _, own = taught(100, 80.0)
    _, other = taught(50, 400.0)
    other |= {"node": "ams-2", "at_ms": own["at_ms"] + 5_000}
    broken = own | {"peer": "syd", "state": "{}"}
    values = [b"nonsense", *(encode_event("Forecast", one) for one in (own, other, broken))]
    records = [NewRecord(str(n).encode(), value) for n, value in enumerate(values)]
    await log.append(topics.FORECASTS, 0, records)

    ours, new = forecasts("ams-1"), forecasts("ams-3")
    await restore(ours, log)
    await restore(new, log)

    assert shown(ours)["iad"]["sample_count"] == 100
    assert shown(ours)["iad"]["horizons"][0]["predicted_mbit_s"] == pytest.approx(80, rel=1e-3)
    assert shown(new)["iad"]["horizons"][0]["predicted_mbit_s"] == pytest.approx(400, rel=1e-3)
    assert shown(ours)["syd"]["horizons"] == []


async def test_a_log_that_is_away_for_a_moment_costs_only_that_moment() -> None:
    log, one = Log(), forecasts()
    log.failures = [LogUnavailableError("no broker")]
    came: list[Record] = []

    async def on_sample(sample: Record) -> None:
        came.append(sample)
        await learn(one, sample, log)

    reading = asyncio.ensure_future(follow_samples(one, log, on_sample))

    async def has_learnt(count: int) -> bool:
        value = encode_event("LinkSample", link_sample(len(came), 80.0))
        await log.append(topics.LINKS, 0, [NewRecord(b"iad", b"nonsense"), NewRecord(b"", value)])
        return len(came) >= count

    try:
        await until(lambda: not log.failures, 10, "the first failure")
        await until(lambda: has_learnt(3), 10, "three samples")
        log.failures = [LogUnavailableError("no broker")]
        await learn(one, link_sample(1_000, 80.0), log)  # its forecast is lost, the next is not
        await until(lambda: has_learnt(5), 10, "five samples")
        assert (await log.end_offsets(topics.FORECASTS))[0] >= 4
    finally:
        reading.cancel()
        await asyncio.gather(reading, return_exceptions=True)


def test_a_rate_limit_caps_only_its_own_link():
    links = Links.measured([("a", "b", 9e6), ("b", "a", 9e6), ("a", "c", 3e6)])

    limited = links.limited_to([("a", peer, 5e6) for peer in "bcd"])

    assert limited.bytes_per_s == {**links.bytes_per_s, ("a", "b"): 5e6, ("a", "d"): 5e6}
    assert limited.default_bytes_per_s == 7e6
