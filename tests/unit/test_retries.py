"""What is retried, how soon, and for how long it shows."""

import asyncio
from unittest.mock import AsyncMock, Mock

import pytest
from structlog.testing import capture_logs

from connectors.retries import STEADY_S, Retries
from connectors.supervisor import Failure, Supervisor
from schemas.access_errors import KafkaAccessError
from schemas.errors import LogError, LogUnavailableError, WriterFencedError
from streams.monitoring.health import module_health, task_problems
from streams.monitoring.problems import Severity
from tests.harness.waiting import pause_s

AWAY = LogUnavailableError("away")


async def test_a_long_outage_is_logged_once_and_costs_a_second_more():
    loop = asyncio.get_running_loop()
    began_s = loop.time()
    with capture_logs() as logs:
        assert await Retries("x").until_done(AsyncMock(side_effect=[*[AWAY] * 10, 7])) == 7
    assert loop.time() - began_s == pytest.approx(0.1 + 0.2 + 0.4 + 0.8 + 6, abs=0.02)
    assert len(logs) == 1


@pytest.mark.parametrize(
    ("on", "error"),
    [
        (LogError, WriterFencedError()),
        (Exception, ExceptionGroup("", [AWAY, ExceptionGroup("", [WriterFencedError()])])),
        (LogError, ExceptionGroup("", [AWAY, KeyError()])),
        (Exception, MemoryError()),
    ],
)
async def test_some_errors_are_not_retried(on, error):
    with pytest.raises(type(error)):
        await Retries("x", on=on).keep_running(AsyncMock(side_effect=[error, None]))


@pytest.mark.parametrize(("error", "wait_s"), [(AWAY, 1), (KafkaAccessError("no"), 60)])
def test_a_denial_does_not_shorten_the_interval(error, wait_s):
    retries = Retries("x")
    retries.note_failure(error)
    assert retries.pause_s(60) == wait_s


@pytest.mark.parametrize("error", [KeyError, asyncio.CancelledError])
async def test_restarted_work_shows_until_it_has_run_for_a_while(error):
    lives_s = [0, STEADY_S - 1, 3_600]

    async def work():
        try:
            await pause_s(lives_s.pop(0))
        finally:
            raise error  # also in place of its cancellation, as a task group may

    supervisor = Supervisor(Mock())
    with supervisor.supervising(), capture_logs():
        task = asyncio.create_task(Retries("x", on=Exception).keep_running(work))
        await pause_s(STEADY_S + 5)
    assert supervisor.failures
    await pause_s(STEADY_S)
    assert not supervisor.failures
    task.cancel()
    await pause_s(1)
    assert task.cancelled()


async def test_one_item_neither_holds_up_nor_hides_behind_the_others():
    supervisor = Supervisor(Mock())
    step = AsyncMock(side_effect=[AWAY, None])
    with supervisor.supervising(), Retries("x") as retries:
        await retries.attempt_each("slot", [3, 4], step)
        assert supervisor.failures == [Failure("kafka", "x, slot 3: away")]
    assert step.await_count == 2
    assert supervisor.failures == []


def test_failures_of_a_module_that_is_off_still_show_and_are_bounded():
    failures = [Failure("links", cause) for cause in "abcde"]
    health = module_health([*task_problems(failures, Severity.DEGRADED, {"links": False})], {})
    assert health["kafka"] == {"health": "degraded", "cause": "a; b; c; other failing tasks: 2"}
