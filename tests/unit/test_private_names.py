"""The names of other packages that we override, patch or read are still theirs.

A name that has moved raises nothing where we override or assign it: our correction would just end.
"""

import inspect
import re
import tomllib
from importlib.metadata import packages_distributions, version

import faust
import mode
import pytest
from aiokafka import AIOKafkaConsumer, AIOKafkaProducer
from aiokafka.client import AIOKafkaClient
from aiokafka.conn import AIOKafkaConnection
from aiokafka.consumer.fetcher import Fetcher, PartitionRecords
from aiokafka.consumer.group_coordinator import GroupCoordinator
from aiokafka.consumer.subscription_state import SubscriptionState
from aiokafka.producer.message_accumulator import BatchBuilder, MessageAccumulator, MessageBatch
from aiokafka.producer.sender import Sender, SendProduceReqHandler
from aiokafka.protocol.metadata import MetadataRequest
from faust.assignor import PartitionAssignor
from faust.tables.recovery import Recovery
from faust.transport.conductor import Conductor
from faust.transport.drivers import aiokafka as driver
from faust.web.drivers.aiohttp import Web
from packaging.requirements import Requirement
from packaging.utils import canonicalize_name
from river.linear_model import LinearRegression

from connectors.kafka.overrides import using
from tests.harness.repository import PACKAGES, ROOT, name_of, text_of

THEIRS = {
    AIOKafkaConnection: "connect connected send authenticator_oauth authenticator_gssapi _loop"
    " _do_sasl_handshake _requests _ssl_context _sasl_oauth_token_provider"
    " _sasl_kerberos_service_name _reader _writer _protocol _handle_frame _versions _client_id"
    " _next_correlation_id _request_timeout close",
    AIOKafkaClient: "bootstrap force_metadata_update _get_conn _metadata_update _conns _sync_task"
    " _md_update_fut _md_synchronizer _on_connection_closed get_random_node coordinator_lookup",
    MetadataRequest: "_allow_auto_topic_creation _CLASSES",
    AIOKafkaProducer: "_sender _message_accumulator",
    Sender: "_send_produce_req _message_accumulator",
    SendProduceReqHandler: "handle_response do _can_retry _batches _client _sender",
    MessageAccumulator: "_batches _pending_batches",
    BatchBuilder: "_buffer _closed _relative_offset _set_producer_state",
    MessageBatch: "_drain_waiter _builder",
    AIOKafkaConsumer: "start _coordinator _isolation_level"
    " _partition_assignment_strategy _subscription _max_poll_records _fetcher _client",
    Fetcher: "_prefetch_backoff _get_actions_per_node",
    PartitionRecords: "_contains_abort_marker",
    SubscriptionState: "fetch_context",
    GroupCoordinator: "_performed_join_prepare _send_req request_rejoin _pending_exception"
    " _do_commit_offsets",
    driver.AIOKafkaConsumerThread: "_create_consumer _create_worker_consumer"
    " _create_client_consumer _ensure_consumer _fetch_records",
    driver.Consumer: "wait_first resume_flow perform_seek getmany ack _thread _to_message _commit"
    " _new_consumer_thread _is_changelog_tp _active_partitions _read_offset _committed_offset"
    " _acked _acked_index _filter_tps_with_pending_acks _filter_committable_offsets"
    " _commit_offsets verify_all_partitions_active on_stop",
    driver.Producer: "create_threaded_producer _producer_type _settings_default _producer",
    driver.ThreadedProducer: "_new_producer publish_message",
    driver.Transport: "_really_create_topic",
    PartitionAssignor: "_perform_assignment",
    Recovery: "_wait _build_highwaters _build_offsets _seek_offsets",
    Conductor: "_tp_to_callback_lock",
    faust.App: "_create_directories _new_transport",
    faust.Stream: "_format_key",
    faust.Table: "_serializer_from_type",
    faust.Agent: "_actors _execute_actor",
    Web: "_runner _transport_handlers",
    mode.Service: "wait_first _crashed",
    LinearRegression: "_weights",
}
# The files that reach into them, each with its own private names.
OURS = {
    "connectors/kafka/clients.py": "_routes _connecting _load _connect _failure_count _settings"
    " _init _put_back _handlers",
    "connectors/kafka/broker_connection.py": "_replace_at_s _send_own _versions_of _transfer"
    " _connect_counting _send_untimed _report",
    "connectors/kafka/faust_transport.py": "_is_abort_marker _copy_outcome",
    "connectors/kafka/producer/batches.py": "_compressed _replace",
    "connectors/kafka/numbering.py": "_identity _sequences _numbered _new_identity",
    "connectors/kafka/producer/producers.py": "_give_up _end_waiting",
    "streams/ownership/io/rejoin.py": "",
    "streams/worker/faust_driver.py": "_has_room _create_member _as_record _is_round_small",
    "dwcp/faust/driver.py": "_unstored _unsent_records _refusal _settle _track _abandon"
    " _wait_for_records _check_state_record",
    "dwcp/faust/consumer.py": "_cluster _checking _ask _check_topics _watch_topics"
    " _is_drain_over _last_ids _is_new _collect_acks _progress _watch_lag _report_ends",
    "dwcp/faust/forwarding.py": "_options_for _is_read_as_json _groups _put_versions _recall"
    " _note _skip_unread _generation _group_of _group_of_delete",
    "dwcp/faust/agents.py": "_run _actor _is_removed_already",
    "dwcp/faust/rebalancing.py": "_assign_existing",
    "connectors/kafka/faust_consumer.py": "_progress _committing _sought_in _opened_in _deliver"
    " _collect_acks _remove_timeouts _patient",
}


@pytest.mark.parametrize("owner", THEIRS, ids=lambda owner: owner.__name__)
def test_the_library_has_the_name(owner):
    assigned = {
        name
        for base in owner.__mro__
        if inspect.isfunction(constructor := vars(base).get("__init__"))
        for name in re.findall(r"self\.(\w+)(?::.*)? = ", inspect.getsource(constructor))
    }

    declared = {name for base in owner.__mro__ for name in inspect.get_annotations(base)}

    assert not set(THEIRS[owner].split()) - assigned - declared - set(dir(owner))


@pytest.mark.parametrize("file", OURS)
def test_every_private_name_in_use_is_listed(file):
    used = re.findall(r"(?:\.|def |^    )(_[a-z]\w*)", text_of(ROOT / file), re.MULTILINE)

    assert not set(used) - set(" ".join([*THEIRS.values(), OURS[file]]).split())


def test_every_private_name_that_the_linter_lets_pass_is_listed():
    listed = {*" ".join(THEIRS.values()).split(), "_exception"}  # the last is asyncio's
    listed.add("_check_state_record")  # of our Faust app, whose public names are its users' API

    assert not [
        f"{name_of(path)}: {name}"
        for package in PACKAGES
        for path in (ROOT / package).rglob("*.py")
        for line in text_of(path).splitlines()
        if "SLF001" in line
        for name in re.findall(r"(?<!self)\.(_[a-z]\w*)", line)
        if name not in listed
    ]


def test_each_of_these_packages_is_pinned_to_the_version_under_test():
    """`pip install .` does not read the lock file, and a patch release may move a private name."""
    lines = tomllib.loads(text_of(ROOT / "pyproject.toml"))["project"]["dependencies"]
    allowed = {canonicalize_name(r.name): str(r.specifier) for r in map(Requirement, lines)}
    distributions = packages_distributions()
    packages = {owner.__module__.partition(".")[0] for owner in THEIRS}
    names = {canonicalize_name(name) for package in packages for name in distributions[package]}

    assert {name: allowed.get(name) for name in names} == {
        name: f"=={version(name)}" for name in names
    }


def test_a_global_name_that_a_method_does_not_use_cannot_be_replaced():
    with pytest.raises(AssertionError, match=r"AIOKafkaClient\.bootstrap has changed"):
        using(AIOKafkaClient.bootstrap, open_connection=None)
