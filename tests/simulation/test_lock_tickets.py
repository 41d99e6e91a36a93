"""A new leader rebuilds a lock's queue from the tickets of the former one."""

from streams.consensus.lock_queues import LockQueues


def test_the_order_outlasts_a_clock_that_was_ahead():
    former = LockQueues()
    tickets = {name: former.join("lock", name, None, now_us=9_000).ticket for name in ("c", "b")}
    leader = LockQueues()

    waiters = [leader.join("lock", name, tickets.get(name), now_us=1_000) for name in "bca"]

    places = {waiter.name: leader.count_ahead("lock", waiter) for waiter in waiters}
    assert places == {"c": 0, "b": 1, "a": 2}
