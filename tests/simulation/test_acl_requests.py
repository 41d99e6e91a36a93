"""Kafka's ACL requests, on brokers that apply a change at different times."""

import math
import sys
from types import SimpleNamespace
from unittest.mock import Mock

import pytest
from aiokafka.errors import KafkaConnectionError

from connectors.kafka.admin.acls import change_acls, describe_authorizer
from connectors.timing import now_s
from dwcp.config.kafka_client import KafkaClientConfig
from dwcp.node.kafka_login import sasl_settings
from schemas.errors import LogUnavailableError
from tests.harness.acls import acls

FENCE = [*acls("deny shop WRITE topic t")]
ON_THE_WIRE = [(2, "t", 3, [("User:shop", "*", 4, 2)])]


class Brokers:
    """Broker 1 applies the fence at once. Broker 2 lags, or is dead and still listed."""

    def __init__(self, lag_s, *, is_dead=False):
        self.brokers = {1: ("first", 1), 2: ("second", 2)}
        self.settled_s, self.is_dead = now_s() + lag_s, is_dead

    async def administer(self, _request):
        return SimpleNamespace(creation_responses=[(0, None)])

    async def refresh(self, _topics):
        if self.is_dead and now_s() >= self.settled_s:
            self.brokers.pop(2)

    async def ask_any(self, request):
        return await self.ask(self.brokers[1], request)

    async def ask(self, address, _request):
        is_second = address != self.brokers[1]
        if is_second and self.is_dead:
            raise KafkaConnectionError
        resources = [] if is_second and now_s() < self.settled_s else ON_THE_WIRE
        return SimpleNamespace(error_code=0, error_message=None, resources=resources)


@pytest.mark.parametrize("is_dead", [False, True])
async def test_a_change_waits_for_every_listed_broker(is_dead):
    await change_acls(cluster := Brokers(9, is_dead=is_dead), FENCE, [])
    assert now_s() >= cluster.settled_s

    with pytest.raises(LogUnavailableError, match="broker 2 has not applied"):
        await change_acls(Brokers(math.inf, is_dead=is_dead), FENCE, [])


async def test_an_iam_login_is_recognised(monkeypatch):
    monkeypatch.setitem(sys.modules, "aws_msk_iam_sasl_signer", Mock())  # an optional extra
    login = {"security_protocol": "SASL_SSL", "sasl_mechanism": "AWS_MSK_IAM"}
    config = KafkaClientConfig.model_validate(login | {"aws": {"region": "eu-west-1"}})
    client = login | sasl_settings("kafka.client", config, "first:1")  # fetches no token

    authorizer = await describe_authorizer(Brokers(0), client)

    assert (authorizer.uses_iam, authorizer.is_open, authorizer.acls) == (True, None, FENCE)
