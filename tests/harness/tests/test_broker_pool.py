"""A pooled broker is lent again only without anything that its last user left."""

from confluent_kafka import Producer

from tests.harness.regions import running
from tests.harness.stock import TIMEOUT_S, StockKafka


def test_a_broker_is_lent_again_without_records_and_groups(broker_pool):
    with running(broker_pool.lend()) as first:
        kafka = StockKafka(first.bootstrap)
        kafka.create("orders")
        kafka.write("orders", [b"old"])
        kafka.commit("billing", "orders", 1)

    with running(broker_pool.lend()) as second:
        assert second.bootstrap == first.bootstrap
        assert kafka.create("orders")
        assert kafka.write("orders", [b"new"]) == [0]
        assert kafka.admin.list_consumer_groups().result(TIMEOUT_S).valid == []


def test_a_broker_with_an_open_transaction_is_replaced(broker_pool):
    with running(broker_pool.lend()) as first:
        kafka = StockKafka(first.bootstrap)
        kafka.create("orders")
        producer = Producer(kafka.config | {"transactional.id": "shop"})
        producer.init_transactions(TIMEOUT_S)
        producer.begin_transaction()
        producer.produce("orders", b"undecided")
        assert producer.flush(TIMEOUT_S) == 0

    with running(broker_pool.lend()) as second:
        assert second.bootstrap != first.bootstrap
