"""Callers share a question, but neither an old answer nor a stuck one."""

import asyncio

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
