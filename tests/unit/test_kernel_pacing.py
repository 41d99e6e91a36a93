"""What the kernel is told: each path's own rate, within the limit, and when bbr starts anew."""

from types import SimpleNamespace

from transport.aio import kernel_pacing
from transport.amst.samples import StreamReading


def test_only_a_queueing_path_is_paced_and_bbr_restarts_once_it_is_drained(monkeypatch):
    rtts_us, rates, restarts, now_s = {"queueing": 900_000, "free": 100_000}, {}, [], 0
    streams = [SimpleNamespace(number=n, connection=p, path=p) for n, p in enumerate(rtts_us)]

    def read(path):
        total = now_s * 10**6
        return StreamReading("bbr", total, total, 0, rtts_us[path], 100_000, unsent_bytes=1)

    clock = SimpleNamespace(monotonic=lambda: now_s, time=lambda: 30 + now_s)
    monkeypatch.setattr(kernel_pacing, "time", clock)
    monkeypatch.setattr(kernel_pacing, "read_tcp_info", read)
    monkeypatch.setattr(kernel_pacing, "pace", rates.__setitem__)
    monkeypatch.setattr(kernel_pacing, "restart_bbr", lambda path: restarts.append((path, now_s)))
    pacing = kernel_pacing.KernelPacing()
    for _ in range(2):
        pacing.observe(streams)
        now_s += 1

    assert pacing.observe(streams)
    for limit, expected in [(None, [8e5, None]), (4e6, [8e5, 2e6]), (1e6, [5e5, 5e5])]:
        pacing.apply(streams, limit)
        assert list(rates.values()) == expected
    rtts_us["queueing"] = 108_000
    for _ in range(8):
        now_s += 1
        pacing.observe(streams)
    assert restarts == [("queueing", 3), ("queueing", 8)]
    pacing.observe([*streams, SimpleNamespace(number=9, connection="queueing", path="queueing")])
    restarts.clear()
    pacing.observe(streams)
    assert restarts == [("queueing", now_s)], "it takes over from the stream that ended"
