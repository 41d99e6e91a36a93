"""What other clusters do differently, for a `KafkaProxy` in front of Apache Kafka.

A profile has the request versions that a cluster announces. `BEHAVIOURS` has the few other known
differences that a proxy can imitate. `MemoryCluster.opening_offsets` imitates Redpanda's
transactions.
"""

import enum
import math
import struct
from typing import NamedTuple

UNSUPPORTED_VERSION = 35
_FIRST_FLEXIBLE_API_VERSIONS = 3


class Api(enum.IntEnum):
    PRODUCE = 0
    FETCH = 1
    LIST_OFFSETS = 2
    METADATA = 3
    OFFSET_COMMIT = 8
    OFFSET_FETCH = 9
    FIND_COORDINATOR = 10
    JOIN_GROUP = 11
    HEARTBEAT = 12
    LEAVE_GROUP = 13
    SYNC_GROUP = 14
    DESCRIBE_GROUPS = 15
    LIST_GROUPS = 16
    SASL_HANDSHAKE = 17
    API_VERSIONS = 18
    CREATE_TOPICS = 19
    DELETE_TOPICS = 20
    DELETE_RECORDS = 21
    INIT_PRODUCER_ID = 22
    OFFSET_FOR_LEADER_EPOCH = 23
    ADD_PARTITIONS_TO_TXN = 24
    ADD_OFFSETS_TO_TXN = 25
    END_TXN = 26
    TXN_OFFSET_COMMIT = 28
    DESCRIBE_ACLS = 29
    CREATE_ACLS = 30
    DELETE_ACLS = 31
    DESCRIBE_CONFIGS = 32
    ALTER_CONFIGS = 33
    SASL_AUTHENTICATE = 36
    CREATE_PARTITIONS = 37
    DELETE_GROUPS = 42
    INCREMENTAL_ALTER_CONFIGS = 44
    OFFSET_DELETE = 47
    DESCRIBE_CLIENT_QUOTAS = 48
    ALTER_CLIENT_QUOTAS = 49
    DESCRIBE_PRODUCERS = 61
    DESCRIBE_TRANSACTIONS = 65
    LIST_TRANSACTIONS = 66


def changed(profile, **versions):
    """Return a profile with other (oldest, newest) versions; a number is (0, it), None is none."""
    merged = profile | {Api[name]: span for name, span in versions.items()}
    return {
        api: (0, span) if isinstance(span, int) else span
        for api, span in merged.items()
        if span is not None
    }


# As a broker of Kafka 2.3.1 announces them.
KAFKA_2_3 = changed(
    {},
    PRODUCE=7,
    FETCH=11,
    LIST_OFFSETS=5,
    METADATA=8,
    OFFSET_COMMIT=7,
    OFFSET_FETCH=5,
    FIND_COORDINATOR=2,
    JOIN_GROUP=5,
    HEARTBEAT=3,
    LEAVE_GROUP=2,
    SYNC_GROUP=3,
    DESCRIBE_GROUPS=3,
    LIST_GROUPS=2,
    SASL_HANDSHAKE=1,
    API_VERSIONS=2,
    CREATE_TOPICS=3,
    DELETE_TOPICS=3,
    DELETE_RECORDS=1,
    INIT_PRODUCER_ID=1,
    OFFSET_FOR_LEADER_EPOCH=3,
    ADD_PARTITIONS_TO_TXN=1,
    ADD_OFFSETS_TO_TXN=1,
    END_TXN=1,
    TXN_OFFSET_COMMIT=2,
    DESCRIBE_ACLS=1,
    CREATE_ACLS=1,
    DELETE_ACLS=1,
    DESCRIBE_CONFIGS=2,
    ALTER_CONFIGS=1,
    SASL_AUTHENTICATE=1,
    CREATE_PARTITIONS=1,
    DELETE_GROUPS=1,
    INCREMENTAL_ALTER_CONFIGS=0,
)

# Where the source of a profile below does not name an API, we assume Kafka 2.3's versions.

# github.com/redpanda-data/redpanda, src/v/kafka/server/handlers/*.h, around commit e34f3a03.
REDPANDA_24_3 = changed(
    KAFKA_2_3,
    FETCH=(4, 11),
    LIST_OFFSETS=4,
    METADATA=8,
    OFFSET_COMMIT=(1, 8),
    OFFSET_FETCH=(1, 7),
    FIND_COORDINATOR=3,
    DESCRIBE_GROUPS=5,
    LIST_GROUPS=3,
    CREATE_TOPICS=6,
    INIT_PRODUCER_ID=3,
    OFFSET_FOR_LEADER_EPOCH=4,
    ADD_PARTITIONS_TO_TXN=3,
    END_TXN=3,
    DESCRIBE_ACLS=2,
    DESCRIBE_CONFIGS=4,
    INCREMENTAL_ALTER_CONFIGS=1,
    OFFSET_DELETE=0,
    DESCRIBE_CLIENT_QUOTAS=0,
    ALTER_CLIENT_QUOTAS=0,
    DESCRIBE_PRODUCERS=0,
    DESCRIBE_TRANSACTIONS=0,
    LIST_TRANSACTIONS=0,
)

# Since 2025, as far as we could read it: a later handlers/fetch.h ends at 13, and its topic ids
# need Metadata 12 (pull requests 25959 and 26235). Produce stays at 7 (pull request 31246).
REDPANDA = changed(REDPANDA_24_3, FETCH=(4, 13), METADATA=12)

NO_TRANSACTION_APIS = dict.fromkeys(
    ("ADD_PARTITIONS_TO_TXN", "ADD_OFFSETS_TO_TXN", "END_TXN", "TXN_OFFSET_COMMIT")
)

# Up to LeaveGroup, and InitProducerId: github.com/oliveigah/klife/issues/13 (2024). From
# AddPartitionsToTxn: github.com/Azure/azure-event-hubs-for-kafka/issues/209 (2022). The others:
# issue 69 there (2019).
EVENT_HUBS = changed(
    KAFKA_2_3,
    FETCH=(4, 6),
    LIST_OFFSETS=8,
    METADATA=5,
    OFFSET_COMMIT=8,
    OFFSET_FETCH=8,
    FIND_COORDINATOR=4,
    JOIN_GROUP=9,
    HEARTBEAT=4,
    LEAVE_GROUP=5,
    SYNC_GROUP=1,
    DESCRIBE_GROUPS=1,
    LIST_GROUPS=1,
    CREATE_TOPICS=2,
    DELETE_TOPICS=2,
    DELETE_RECORDS=None,
    INIT_PRODUCER_ID=0,
    OFFSET_FOR_LEADER_EPOCH=0,
    **NO_TRANSACTION_APIS,
    DESCRIBE_ACLS=None,
    CREATE_ACLS=None,
    DELETE_ACLS=None,
    ALTER_CONFIGS=None,
    DELETE_GROUPS=0,
    INCREMENTAL_ALTER_CONFIGS=None,
)

# github.com/tchiotludo/akhq/pull/1113 (2022), which we could read up to AddOffsetsToTxn.
MSK_SERVERLESS = changed(
    KAFKA_2_3,
    PRODUCE=(7, 9),
    FETCH=(10, 12),
    LIST_OFFSETS=(5, 6),
    METADATA=(7, 11),
    OFFSET_COMMIT=(6, 8),
    OFFSET_FETCH=(5, 7),
    FIND_COORDINATOR=(2, 3),
    JOIN_GROUP=(4, 7),
    HEARTBEAT=(2, 4),
    LEAVE_GROUP=(2, 4),
    SYNC_GROUP=(2, 5),
    DESCRIBE_GROUPS=(2, 5),
    LIST_GROUPS=(2, 4),
    SASL_HANDSHAKE=(1, 1),
    API_VERSIONS=(2, 3),
    CREATE_TOPICS=(3, 7),
    DELETE_TOPICS=(3, 6),
    DELETE_RECORDS=None,
    INIT_PRODUCER_ID=(1, 4),
    OFFSET_FOR_LEADER_EPOCH=(2, 4),
    ADD_PARTITIONS_TO_TXN=(1, 3),
    ADD_OFFSETS_TO_TXN=(1, 3),
)

EVERYTHING = dict.fromkeys(range(256), (0, 255))
NO_TRANSACTIONS = changed(
    EVERYTHING, **NO_TRANSACTION_APIS, DESCRIBE_TRANSACTIONS=None, LIST_TRANSACTIONS=None
)

QUERY = struct.pack(">ihhih", 10, Api.API_VERSIONS, 0, 0, -1)
"""An ApiVersions request of version 0, without a client id."""


def announced(response):
    """Return the profile in a broker's response to `QUERY`."""
    return {api: (old, new) for api, old, new in struct.iter_unpack(">hhh", response[14:])}


def shared(profile, other):
    """Return the versions that both have."""
    spans = {
        api: (max(profile[api][0], other[api][0]), min(profile[api][1], other[api][1]))
        for api in sorted(profile.keys() & other.keys())
    }
    return {api: (oldest, newest) for api, (oldest, newest) in spans.items() if oldest <= newest}


def announcement(profile, request):
    """Return the response to an ApiVersions request. It names no features, as before Kafka 2.7."""
    version, error = int.from_bytes(request[6:8]), 0
    if version > profile[Api.API_VERSIONS][1]:
        version, error = 0, UNSUPPORTED_VERSION
        profile = {Api.API_VERSIONS: profile[Api.API_VERSIONS]}
    is_flexible = version >= _FIRST_FLEXIBLE_API_VERSIONS
    no_tags = b"\0" if is_flexible else b""
    body = request[8:12] + error.to_bytes(2)
    body += bytes([len(profile) + 1]) if is_flexible else len(profile).to_bytes(4)
    body += b"".join(struct.pack(">hhh", api, *span) + no_tags for api, span in profile.items())
    body += (bytes(4) if version else b"") + no_tags  # the throttle time
    return len(body).to_bytes(4) + body


class Behaviour(NamedTuple):
    """How a cluster treats requests.

    Attributes:
        request_bytes_max: It closes the connection at a larger one.
        shortens_times: It stores the largest integer as the longest time that it can count.
    """

    request_bytes_max: float = math.inf
    shortens_times: bool = False

    def as_stored(self, request):
        """Return a request with the values that the cluster would store."""
        has_settings = int.from_bytes(request[4:6]) in _WITH_SETTINGS
        if self.shortens_times and has_settings:
            return request.replace(b"9223372036854775807", b"0000009223372036854")
        return request


_WITH_SETTINGS = (Api.CREATE_TOPICS, Api.ALTER_CONFIGS, Api.INCREMENTAL_ALTER_CONFIGS)
BEHAVIOURS = {  # by the name of a profile
    "REDPANDA": Behaviour(shortens_times=True),  # clamp_to_duration_max, since 25.3
    "EVENT_HUBS": Behaviour(request_bytes_max=1_046_528),
}
