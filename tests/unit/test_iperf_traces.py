"""What `iperf3 --json` writes is a trace."""

import json

import pytest

from dwcp.inputs.traces import read_observations
from schemas.errors import ConfigError

FAILED = {"start": {"connected": []}, "intervals": [], "error": "Connection refused"}


def stream(end_s, mbit_s, **fields):
    return {"end": end_s, "seconds": 1, "bits_per_second": mbit_s * 1e6} | fields


def recording(*intervals, began_s=100, **settings):
    start = {
        "connected": [{"local_host": "a", "remote_host": "b"}],
        "timestamp": {"timesecs": began_s},
        "test_start": settings,
    }
    return {"start": start, "intervals": [{"streams": streams} for streams in intervals]}


@pytest.fixture
def read(tmp_path):
    def read_parts(*parts, encoding="utf-8"):
        lines = (part if isinstance(part, str) else json.dumps(part) for part in parts)
        (tmp_path / "trace").write_text("\n".join(lines), encoding)
        return read_observations(tmp_path / "trace")

    return read_parts


@pytest.mark.parametrize("encoding", ["utf-8", "utf-16"])
def test_streams_add_up_without_the_omitted_start_and_the_last_stub(read, encoding):
    parallel = [stream(1, 20, rtt=rtt, retransmits=1, snd_cwnd=500) for rtt in (40_000, 60_000)]
    test = recording([stream(1, 3, omitted=True)], parallel, [stream(1.01, 900, seconds=0.01)])

    assert read(test, encoding=encoding) == {"a__b": [(1, 40, 50, 2, 1_000)]}


def test_a_log_of_several_tests_keeps_their_times_and_directions(read):
    both_ways = recording([stream(1, 5, sender=True), stream(1, 6, sender=False)])
    reverse = recording([stream(1, 7)], began_s=160, reverse=1)

    assert read("warning: a buffer is small", reverse, FAILED, both_ways) == {
        "a__b": [(1, 5, 0, 0, 0)],
        "b__a": [(1, 6, 0, 0, 0), (61, 7, 0, 0, 0)],
    }


def test_a_stream_of_events_reads_like_one_document(read):
    test = recording([stream(1, 5)])
    events = {"start": test["start"], "interval": test["intervals"][0], "end": {}}

    assert read(*({"event": kind, "data": data} for kind, data in events.items())) == read(test)


@pytest.mark.parametrize(
    ("content", "message"),
    [
        (FAILED, "measured nothing.*Connection refused"),
        (recording([stream(1, 5)], protocol="UDP"), "UDP sender"),
        (recording([stream(1, -5)]), "bits_per_second is -5"),
        ({"start": {}, "intervals": [{}]}, "missing.*'streams'"),
        ({"download": 5}, r"keys \['download'\].*iperf3 --json"),
        ('{"start": {\n', "line 2: not JSON"),
        ("Connecting to host b, port 5201", "Connecting to host.*iperf3 --json"),
    ],
)
def test_an_error_says_what_was_found(read, content, message):
    with pytest.raises(ConfigError, match=message):
        read(content)
