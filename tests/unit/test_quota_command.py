"""`dwcp quota set` shows its result, although brokers hear of it after the controller."""

import json
from unittest.mock import AsyncMock

import pytest
from click.testing import CliRunner

from connectors.kafka.log import KafkaLog
from dwcp.cli import main

LIMITED = [{"kind": "user", "name": "shop", "producer_byte_rate": 1 << 20}]


@pytest.mark.parametrize(("mib", "before", "after"), [("1", [], LIMITED), ("0", LIMITED, [])])
def test_the_table_has_the_change(monkeypatch, mib, before, after):
    log = AsyncMock(quotas=AsyncMock(side_effect=[before, after]))
    monkeypatch.setattr(KafkaLog, "__aenter__", AsyncMock(return_value=log))
    command = f"quota set --user shop --produce-mib {mib} --bootstrap 127.0.0.1:1 --json"

    result = CliRunner().invoke(main, command.split())

    assert json.loads(result.stdout)["quotas"] == after


def test_an_empty_user_does_not_limit_all_clients(monkeypatch):
    log = AsyncMock(quotas=AsyncMock(return_value=[]))
    monkeypatch.setattr(KafkaLog, "__aenter__", AsyncMock(return_value=log))
    command = "quota set --user= --produce-mib 0 --bootstrap 127.0.0.1:1"

    result = CliRunner().invoke(main, command.split())

    assert (result.exit_code, log.set_quota.await_count) == (3, 0)


@pytest.mark.parametrize(("mib", "rate_bytes_s"), [("0.05", 52_429), ("1e-9", 1)])
def test_kafka_gets_whole_bytes_and_a_tiny_limit_stays_one(monkeypatch, mib, rate_bytes_s):
    rates = {"producer_byte_rate": rate_bytes_s, "consumer_byte_rate": rate_bytes_s}
    log = AsyncMock(quotas=AsyncMock(return_value=[{"kind": "user", "name": "shop"} | rates]))
    monkeypatch.setattr(KafkaLog, "__aenter__", AsyncMock(return_value=log))
    command = f"quota set --user shop --produce-mib {mib} --consume-mib {mib}"

    CliRunner().invoke(main, [*command.split(), "--bootstrap", "127.0.0.1:1"])

    log.set_quota.assert_awaited_once_with("user", "shop", rates)


@pytest.mark.parametrize("mib", ["inf", "nan", "1e300"])
def test_a_rate_that_kafka_cannot_store_is_refused(monkeypatch, mib):
    log = AsyncMock(quotas=AsyncMock(return_value=[]))
    monkeypatch.setattr(KafkaLog, "__aenter__", AsyncMock(return_value=log))
    command = f"quota set --consume-mib {mib} --bootstrap 127.0.0.1:1"

    result = CliRunner().invoke(main, command.split())

    assert (result.exit_code, log.set_quota.await_count) == (3, 0)
    assert "--consume-mib" in result.stderr
