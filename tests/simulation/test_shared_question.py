"""Callers share a question, but neither an old answer nor a stuck one."""

import asyncio

import pytest

from tests.harness.waiting import pause_s
from transport.aio.shared_question import SharedQuestion


def question_taking(*durations_s):
    """Its answer is its number."""
    numbered = enumerate(durations_s)

    async def ask():
        number, duration_s = next(numbered)
        return await asyncio.sleep(duration_s, number)

    return SharedQuestion(ask)


async def call(question, at_s, patience_s=60):
    await asyncio.sleep(at_s)
    try:
        return await asyncio.wait_for(question(), patience_s)
    except TimeoutError:
        return "gave up"


async def test_those_who_come_during_a_question_share_the_next():
    question = question_taking(10, 10)
    calls = [call(question, 0), call(question, 1, 5), call(question, 2), call(question, 3)]

    assert await asyncio.gather(*calls) == [0, "gave up", 1, 1]


async def test_a_question_ends_with_its_last_caller():
    question = question_taking(1_000, 1)
    calls = [call(question, 0, 5), call(question, 1, 1), call(question, 3)]

    assert await asyncio.gather(*calls) == ["gave up", "gave up", 1]


async def test_a_recent_answer_is_shared_but_an_abandoned_question_is_not():
    delays_s = [3_600, 2, 0.1, 0.2]

    async def ask():
        await pause_s(delay_s := delays_s.pop(0))
        return delay_s

    question = SharedQuestion(ask, age_s=1)
    with pytest.raises(TimeoutError):
        await asyncio.wait_for(question(), 0.5)
    slow = asyncio.ensure_future(question())
    await pause_s(1.5)
    assert [await question(), await slow] == [2, 2]
    assert [await question(), await question()] == [0.1, 0.1]
    await pause_s(1)
    assert await question() == 0.2
