"""Faust's periodic check for slow processing must not stop a worker."""

from unittest.mock import Mock

from aiokafka import TopicPartition
from aiokafka.consumer.subscription_state import Assignment

from connectors.kafka.faust_consumer import ConsumerThread


async def test_a_partition_is_checked_only_once_it_has_a_position():
    tp = TopicPartition("orders", 0)
    assignment = Assignment([tp])
    thread = Mock(ConsumerThread, consumer=Mock(), log=Mock())
    thread.configure_mock(time_started=0, tp_stream_timeout_secs=1)
    thread._verify_aiokafka_event_path.return_value = False
    thread._ensure_consumer()._fetcher._subscriptions.subscription.assignment = assignment

    ConsumerThread.verify_event_path(thread, 10, tp)
    thread.log.error.assert_not_called()

    assignment.state_value(tp).seek(0)
    ConsumerThread.verify_event_path(thread, 10, tp)
    thread.log.error.assert_called_once()
