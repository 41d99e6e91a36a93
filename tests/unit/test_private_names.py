"""The names of aiokafka and Faust that we override, patch or read are still theirs.

A name that has moved raises nothing where we override or assign it: our correction would just end.
"""

import inspect
import re

import faust
import pytest
from aiokafka import AIOKafkaConsumer, AIOKafkaProducer
from aiokafka.client import AIOKafkaClient
from aiokafka.cluster import ClusterMetadata
from aiokafka.conn import AIOKafkaConnection
from aiokafka.consumer.fetcher import Fetcher, PartitionRecords
from aiokafka.consumer.group_coordinator import GroupCoordinator
from aiokafka.producer.message_accumulator import MessageAccumulator, MessageBatch
from aiokafka.producer.sender import Sender, SendProduceReqHandler
from aiokafka.protocol.metadata import MetadataRequest
from faust.transport.conductor import Conductor
from faust.transport.drivers import aiokafka as driver

from connectors.kafka.clients import using
from tests.harness.repository import ROOT, text_of

THEIRS = {
    AIOKafkaConnection: "connect connected send authenticator_oauth authenticator_gssapi _loop"
    " _do_sasl_handshake _requests _ssl_context _sasl_plain_password _sasl_oauth_token_provider"
    " _sasl_kerberos_service_name _reader _writer _protocol _handle_frame _versions _client_id"
    " _next_correlation_id _request_timeout",
    AIOKafkaClient: "bootstrap force_metadata_update _get_conn _metadata_update _conns _sync_task"
    " _md_update_fut",
    ClusterMetadata: "_brokers",
    MetadataRequest: "_allow_auto_topic_creation _CLASSES",
    AIOKafkaProducer: "_sender _message_accumulator",
    Sender: "_send_produce_req",
    SendProduceReqHandler: "handle_response",
    MessageAccumulator: "_batches _pending_batches",
    MessageBatch: "_drain_waiter",
    AIOKafkaConsumer: "start _coordinator _isolation_level _fetch_max_wait_ms"
    " _partition_assignment_strategy",
    Fetcher: "_prefetch_backoff",
    PartitionRecords: "next_fetch_offset _tp _unpack_records",
    GroupCoordinator: "_performed_join_prepare _send_req",
    driver.AIOKafkaConsumerThread: "_create_consumer _create_worker_consumer"
    " _create_client_consumer _ensure_consumer",
    driver.Consumer: "wait_first pause_partitions resume_partitions resume_flow _thread _getmany"
    " _new_consumer_thread _is_changelog_tp",
    driver.Producer: "create_threaded_producer _producer_type",
    driver.ThreadedProducer: "_new_producer",
    driver.Transport: "_really_create_topic",
    Conductor: "_tp_to_callback_lock",
    faust.App: "_create_directories _new_transport",
    faust.Table: "_serializer_from_type",
}
# The files that reach into them, each with its own private names.
OURS = {
    "connectors/kafka/clients.py": "_replace_at_s _send_in_parts _versions_of",
    "connectors/kafka/faust_transport.py": "",
    "connectors/kafka/producers.py": "_give_up _end_waiting",
    "streams/faust_driver.py": "_has_room _unpack_or_mark",
    "dwcp/faust/driver.py": "_deferred",
}


@pytest.mark.parametrize("owner", THEIRS, ids=lambda owner: owner.__name__)
def test_the_library_has_the_name(owner):
    assigned = {
        name
        for base in owner.__mro__
        if inspect.isfunction(constructor := vars(base).get("__init__"))
        for name in re.findall(r"self\.(\w+)(?::.*)? = ", inspect.getsource(constructor))
    }

    assert not set(THEIRS[owner].split()) - assigned - set(dir(owner))


@pytest.mark.parametrize("file", OURS)
def test_every_private_name_in_use_is_listed(file):
    used = re.findall(r"(?:\.|def |^    )(_[a-z]\w*)", text_of(ROOT / file), re.MULTILINE)

    assert not set(used) - set(" ".join([*THEIRS.values(), OURS[file]]).split())


def test_a_global_name_that_a_method_does_not_use_cannot_be_replaced():
    with pytest.raises(AssertionError, match=r"AIOKafkaClient\.bootstrap has changed"):
        using(AIOKafkaClient.bootstrap, open_connection=None)
