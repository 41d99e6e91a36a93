"""A small run of `make kills-hosts`."""

import pytest

from tests.harness.hosts import PROBE_S, Plan, run


@pytest.mark.long("test_many_connections.py and state/test_nodes_share.py")
async def test_hosts_behind_a_proxy_outlast_the_restarts_of_both_nodes(tmp_path, monkeypatch):
    for path in PROBE_S:  # other tests share the machine
        monkeypatch.setitem(PROBE_S, path, 60)
    report = await run(tmp_path, Plan(hosts=60, calm_s=1, has_three_brokers=False))

    assert report.has_passed, report
    assert min(report.heartbeats, report.moves, report.probes) > 0
