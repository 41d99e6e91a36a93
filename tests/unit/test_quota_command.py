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
