"""The error codes of Kafka 4.4 that aiokafka lacks or misnames."""

import re
from typing import Any, Final

from aiokafka import errors

_REQUEST_DUMP: Final = re.compile(r"^Request Request\(.*\)")  # Java's objects, in a denial
_NAMES: Final = {
    9: "REPLICA_NOT_AVAILABLE",
    13: "NETWORK_EXCEPTION",
    72: "LISTENER_NOT_FOUND",
    73: "TOPIC_DELETION_DISABLED",
    74: "FENCED_LEADER_EPOCH",
    75: "UNKNOWN_LEADER_EPOCH",
    76: "UNSUPPORTED_COMPRESSION_TYPE",
    77: "STALE_BROKER_EPOCH",
    78: "OFFSET_NOT_AVAILABLE",
    80: "PREFERRED_LEADER_NOT_AVAILABLE",
    81: "GROUP_MAX_SIZE_REACHED",
    83: "ELIGIBLE_LEADERS_NOT_AVAILABLE",
    84: "ELECTION_NOT_NEEDED",
    85: "NO_REASSIGNMENT_IN_PROGRESS",
    86: "GROUP_SUBSCRIBED_TO_TOPIC",
    87: "INVALID_RECORD",
    88: "UNSTABLE_OFFSET_COMMIT",
    89: "THROTTLING_QUOTA_EXCEEDED",
    90: "PRODUCER_FENCED",
    91: "RESOURCE_NOT_FOUND",
    92: "DUPLICATE_RESOURCE",
    93: "UNACCEPTABLE_CREDENTIAL",
    94: "INCONSISTENT_VOTER_SET",
    95: "INVALID_UPDATE_VERSION",
    96: "FEATURE_UPDATE_FAILED",
    97: "PRINCIPAL_DESERIALIZATION_FAILURE",
    98: "SNAPSHOT_NOT_FOUND",
    99: "POSITION_OUT_OF_RANGE",
    100: "UNKNOWN_TOPIC_ID",
    101: "DUPLICATE_BROKER_REGISTRATION",
    102: "BROKER_ID_NOT_REGISTERED",
    103: "INCONSISTENT_TOPIC_ID",
    104: "INCONSISTENT_CLUSTER_ID",
    105: "TRANSACTIONAL_ID_NOT_FOUND",
    106: "FETCH_SESSION_TOPIC_ID_ERROR",
    107: "INELIGIBLE_REPLICA",
    108: "NEW_LEADER_ELECTED",
    109: "OFFSET_MOVED_TO_TIERED_STORAGE",
    110: "FENCED_MEMBER_EPOCH",
    111: "UNRELEASED_INSTANCE_ID",
    112: "UNSUPPORTED_ASSIGNOR",
    113: "STALE_MEMBER_EPOCH",
    114: "MISMATCHED_ENDPOINT_TYPE",
    115: "UNSUPPORTED_ENDPOINT_TYPE",
    116: "UNKNOWN_CONTROLLER_ID",
    117: "UNKNOWN_SUBSCRIPTION_ID",
    118: "TELEMETRY_TOO_LARGE",
    119: "INVALID_REGISTRATION",
    120: "TRANSACTION_ABORTABLE",
    121: "INVALID_RECORD_STATE",
    122: "SHARE_SESSION_NOT_FOUND",
    123: "INVALID_SHARE_SESSION_EPOCH",
    124: "FENCED_STATE_EPOCH",
    125: "INVALID_VOTER_KEY",
    126: "DUPLICATE_VOTER",
    127: "VOTER_NOT_FOUND",
    128: "INVALID_REGULAR_EXPRESSION",
    129: "REBOOTSTRAP_REQUIRED",
    130: "STREAMS_INVALID_TOPOLOGY",
    131: "STREAMS_INVALID_TOPOLOGY_EPOCH",
    132: "STREAMS_TOPOLOGY_FENCED",
    133: "SHARE_SESSION_LIMIT_REACHED",
    134: "GROUP_DELETION_FAILED",
    135: "STREAMS_TOPOLOGY_DESCRIPTION_UPDATE_FAILED",
    136: "CONTROLLER_ID_NOT_REGISTERED",
}
_RETRIABLE: Final = frozenset(
    {9, 13, 72, 74, 75, 78, 80, 83, 84, 88, 89, 100, 103, 106, 122, 123, 133}
)
# These keep aiokafka's classes, which it raises itself and compares by identity.
_RENAMED: Final = {-1: "UNKNOWN_SERVER_ERROR", 6: "NOT_LEADER_OR_FOLLOWER", 10: "MESSAGE_TOO_LARGE"}


def _new_class(code: int, name: str) -> type:
    is_retriable = code in _RETRIABLE
    fields = {
        "errno": code,
        "message": name,
        "retriable": is_retriable,
        "invalid_metadata": is_retriable,
    }
    return type(name.title().replace("_", ""), (errors.BrokerResponseError,), fields)


CORRECTED: Final = {code: _new_class(code, name) for code, name in _NAMES.items()}


def error_class(code: int) -> Any:
    """Return the exception class of an error code; one of a later Kafka keeps its number."""
    kind = CORRECTED.get(code) or errors.kafka_errors.get(code)
    return kind or _new_class(code, f"ERROR_CODE_{code}")


def error_name(error: BaseException) -> str | None:
    """Return the name of a broker's error, as the protocol guide has it; None for other errors."""
    if isinstance(error, errors.BrokerResponseError):
        return _RENAMED.get(error.errno) or str(error.message)
    return None


def broker_error(code: int, detail: str | None = None) -> errors.BrokerResponseError:
    """Return the exception for an error code."""
    kind = error_class(code)
    return kind(_REQUEST_DUMP.sub("the request", detail)) if detail else kind()


def raise_for(code: int, detail: str | None = None) -> None:
    """Raise the exception for an error code other than 0."""
    if code:
        raise broker_error(code, detail)


def explain(error: BaseException) -> str:
    """Return an error's name and its details."""
    if name := error_name(error):
        return ": ".join([name, *map(str, error.args)])
    if isinstance(error, errors.KafkaError):
        return str(error)  # begins with the name
    return f"{type(error).__name__} {error}".strip()
