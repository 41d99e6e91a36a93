"""Every error DWCP raises, drawn as a tree.

::

    DwcpError                        is_retryable = False, is_definite = True
    ├── ConfigError                  the operator wrote something we refuse to run with
    │   └── TaskGraphError           a task graph that cannot be placed
    ├── PlannerError                 the process that places tasks gave no answer
    ├── KafkaServerError             a broker of ours could not be had
    │   ├── JavaNotFoundError, JarDownloadError, DiskSpaceError
    │   └── PortInUseError, BrokerStartError, BrokerDiedError
    ├── TopicMismatchError           a topic exists, but not as it has to be
    ├── LogError                     Kafka did not do what was asked: retryable
    │   ├── LogUnavailableError      definite: nothing happened
    │   ├── OutcomeUnknownError      may or may not have happened
    │   ├── WriterFencedError        another node writes in our place now (not retryable)
    │   ├── KafkaAccessError         it does not let us; in `schemas.access_errors`
    │   ├── OffsetOutOfRangeError    that part of the log is gone (not retryable)
    │   └── RecordTooLargeError      over the topic's limit (not retryable)
    ├── LogTroubleError              a log is not what it was: its partition stops, a human decides
    │   └── in `schemas.log_trouble`: LogTruncated, RetentionOverrun, TopicRecreated
    ├── PartitionNotHeldError        another node holds it, or it is on its way: retryable
    ├── NotYetError                  a read asked for more than is applied here: retryable
    ├── NewerSchemaError             a partition waits for an upgrade of this node
    ├── OutdatedSiblingError         another node of the region is too old to work beside
    ├── UpgradeAwaitedError          a feature waits for nodes of a lower level
    ├── ConversionPendingError       a partition waits until it can convert a record
    ├── EventError                   bytes that are no event of ours; ends as a dead letter
    │   ├── MalformedEventError, UnknownSchemaError, WrongEventTypeError
    │   ├── WrongPartitionError, WrongRegionError, ClockAheadError, StampTooOldError
    │   ├── MissingOriginError
    │   ├── ConflictError, EntityDeletedError   a change that does not fit its entity
    │   └── UnknownBaseError         a chained patch whose base is not held
    ├── DecryptionError              encrypted text that was changed, or is somebody else's
    ├── ResidencyError               a peer asked for what must not leave this region
    ├── InvalidChangeError           a producer asked for a change that cannot be
    ├── PreconditionFailedError, IdempotencyKeyReusedError   an HTTP write that is not stored
    ├── TooManyIdempotencyKeysError  likewise: retryable
    ├── MoveError                    an image cannot be moved to another region
    ├── SchemaRegistryError          a Schema Registry did not do what was asked: retryable
    ├── ClockTooFarError             a change would be hidden by what it overwrites: retryable
    ├── ProtocolError                bytes that the link's protocol forbids
    │   ├── BadFrameError, FrameTooLargeError, ChecksumError
    │   ├── UnexpectedMessageError, MalformedMessageError, CreditExceededError
    │   ├── UnknownSessionError      a data connection of no session here
    │   └── BadUnitError             an encoded unit did not give its bytes back
    ├── LinkError                    the network or the peer failed us: retryable
    │   ├── PeerSilentError, LinkClosedError, PeerNotReadingError, CrowdedOutError
    │   ├── TooManyConnectionsError  sessions or data streams
    │   ├── PeerRefusedError         the peer said no, and why (not retryable)
    │   └── TlsError                 no encrypted connection; in `schemas.access_errors`
    ├── NodeError                    the node's HTTP API answered with an error
    ├── in `schemas.consensus_errors`: Unavailable, AnswerLost, LockLost, LogGap
    └── AccessDeniedError            a request over HTTP; in `schemas.access_errors`

`is_retryable` says whether the same call may succeed later; `is_definite` whether it is certain
that nothing happened. Foreign exceptions are mapped at the adapter that met them.

A message may quote a user's value or id only if its error has a `text_without_values`, which logs,
health and the audit log get in its place: see `schemas.safe_text`.
"""

import re
import weakref
from collections import deque
from collections.abc import Iterable
from typing import ClassVar, Final, Self

_FORMATTED: Final[deque["weakref.ref[DwcpError]"]] = deque(maxlen=64)
# Pasted where its file's name belongs.
_PRIVATE_KEY: Final = re.compile(r"(-----BEGIN [A-Z ]*PRIVATE KEY-----)[^'\"]*")


class DwcpError(Exception):
    """Root of all errors of ours; its class name without `Error` is the reason in dead letters."""

    is_retryable: ClassVar[bool] = False
    is_definite: ClassVar[bool] = True
    text_without_values = ""  # empty if the message has none

    def __str__(self) -> str:
        """Return the whole message; see `recently_formatted`."""
        _FORMATTED.append(weakref.ref(self))
        return super().__str__()

    def __repr__(self) -> str:
        """Return the class and the whole message."""
        _FORMATTED.append(weakref.ref(self))
        return super().__repr__()

    def logged_as(self, text_without_values: str) -> Self:
        """Give this one error a second text, because its message quotes a user's value."""
        self.text_without_values = text_without_values
        return self

    def release_frames(self) -> None:
        """Drop its traceback and those of its causes, because it is kept as a value.

        The frame that has caught an error usually holds it too. That cycle keeps the variables of
        all callers, until the cycle collector gets to them.
        """
        error: BaseException | None = self
        while error is not None and error.__traceback__ is not None:
            error.__traceback__ = None
            error = error.__context__

    @property
    def reason(self) -> str:
        """Name this kind of error in one word, for metrics, dead letters and JSON."""
        return type(self).__name__.removesuffix("Error")


def recently_formatted() -> list[DwcpError]:
    """Return the errors whose messages may be part of a string that is logged now."""
    errors = (reference() for reference in _FORMATTED.copy())  # other threads may append
    return list({id(error): error for error in errors if error is not None}.values())


class ConfigError(DwcpError):
    """A setting that we refuse to run with: names the field, the value and the remedy."""

    def __init__(self, field: str, value: object, remedy: str) -> None:
        text = f"{field[:500]} = {repr(value)[:500]}"
        super().__init__(": ".join(_PRIVATE_KEY.sub(r"\1***", part) for part in (text, remedy)))
        self.field = field
        self.value = value
        self.remedy = remedy


class KafkaServerError(DwcpError):
    """A broker of ours could not be started or went away."""


class JavaNotFoundError(KafkaServerError):
    """No Java 17 or newer was found."""


class JarDownloadError(KafkaServerError):
    """Kafka's jars could not be fetched or did not verify."""


class DiskSpaceError(KafkaServerError):
    """Too little room for a broker's data or the jars."""


class PortInUseError(KafkaServerError):
    """Another process listens where the broker should."""


class BrokerStartError(KafkaServerError):
    """The broker did not answer in time or ended during its start."""


class BrokerDiedError(KafkaServerError):
    """A running broker ended without being asked to."""


class TopicMismatchError(DwcpError):
    """A topic exists with settings that DWCP cannot work with."""


class LogError(DwcpError):
    """Kafka did not do what was asked."""

    is_retryable = True


class LogUnavailableError(LogError):
    """Kafka is unavailable, and nothing was written."""


class UnknownPartitionError(LogUnavailableError):
    """A partition is not there."""


class NoLeaderError(LogUnavailableError):
    """No broker that answers leads a partition now."""


class NotEnoughReplicasError(LogUnavailableError):
    """A partition has fewer in-sync replicas than its `min.insync.replicas`."""


class OutcomeUnknownError(LogError):
    """Kafka has not answered a write, so it may be stored or not.

    Over HTTP, retry with the same idempotency key.
    """

    is_definite = False


class WriterFencedError(LogError):
    """Another writer of the same name was opened: this one never writes again."""

    is_retryable = False
    is_definite = False


class OffsetOutOfRangeError(LogError):
    """The offsets asked for are no longer, or not yet, in the log."""

    is_retryable = False


class RecordTooLargeError(LogError):
    """A record is larger than its topic takes."""

    is_retryable = False


class PartitionNotHeldError(DwcpError):
    """Another node of the region holds the partition, or none does, as during a rebalance.

    A request first waits up to 4 s for one.
    """

    is_retryable = True


class NotYetError(DwcpError):
    """The node has not caught up far enough, or too few regions have confirmed."""

    is_retryable = True


class PreconditionFailedError(DwcpError):
    """The entity is not as `If-Match` or `If-None-Match` demands."""

    text_without_values = "the entity is not as the write's condition demands"


class IdempotencyKeyReusedError(DwcpError):
    """The idempotency key was used for other changes of that entity. Keep them in one request."""

    text_without_values = "the idempotency key was used for other changes"


class TooManyIdempotencyKeysError(DwcpError):
    """A partition could remember another idempotency key only by forgetting one too early."""

    is_retryable = True


class EventError(DwcpError):
    """Bytes in a topic that are no event of ours."""

    text_without_values = "the record cannot be applied"


class MalformedEventError(EventError):
    """The bytes do not decode by the schema they name."""

    text_without_values = "the record is malformed"


class UnknownSchemaError(EventError):
    """The bytes name a schema fingerprint nobody registered."""

    text_without_values = ""


class NewerSchemaError(DwcpError):
    """A record of a newer version's schema: its partition waits for an upgrade or a decision."""

    def __init__(self, region: str, partition: int, offset: int) -> None:
        super().__init__(
            f"partition {partition} waits: {region}'s log has a newer schema at offset {offset}. "
            "Upgrade this node. Or, unless an upgraded region has applied the record already, drop "
            f"it in all regions by running this against {region}'s Kafka: "
            f"dwcp state skip --partition {partition} --offset {offset}"
        )


class OutdatedSiblingError(DwcpError):
    """A node of our own region runs a release that we cannot share its work with."""

    def __init__(self, nodes: Iterable[str], lowest: str) -> None:
        super().__init__(
            f"one of this region's nodes ({', '.join(sorted(nodes))}) runs a release before "
            f"{lowest}, and this one cannot work beside it: upgrade them all to {lowest} first, or "
            "stop them all before you start this release"
        )


class UpgradeAwaitedError(DwcpError):
    """A feature cannot be used yet, because nodes that would have to read it are older."""


class ConversionPendingError(DwcpError):
    """An open transaction hides whether a record was converted already: its partition waits."""


class WrongEventTypeError(EventError):
    """A known event, but not one that this topic carries."""

    text_without_values = ""


class WrongPartitionError(EventError):
    """The entity's key belongs to another partition (murmur2, Java's default)."""

    text_without_values = "the entity belongs to another partition: partition by murmur2"


class WrongRegionError(EventError):
    """The change names another region than the one whose log it stands in."""

    text_without_values = "origin_region names another region: correct the producer"


class ClockAheadError(EventError):
    """The hybrid timestamp is further ahead of the append time than allowed."""

    text_without_values = ""


class StampTooOldError(EventError):
    """The hybrid timestamp is older than deletions are remembered: it could revive an entity."""

    text_without_values = ""


class ConflictError(EventError):
    """A change cannot be applied to what its entity holds, such as an add to a string."""

    text_without_values = "the change does not fit what its entity holds"


class EntityDeletedError(ConflictError):
    """The patched entity was deleted less than a week ago. Put it first."""

    text_without_values = "the entity was deleted: put it before you patch it"


class UnknownBaseError(EventError):
    """A patch against a version that its producer did not write last: no document follows."""

    text_without_values = "a patch whose base is not held: send the whole document"

    def __init__(self, producer: str, entity_id: str, base_version: int) -> None:
        self.producer, self.entity_id = producer, entity_id
        last = f"version {base_version} of {entity_id!r} is not what {producer!r} wrote last"
        super().__init__(f"a patch whose base is not held: {last}; send the whole document")


class MissingOriginError(EventError):
    """A record in a replica topic without readable origin headers."""

    text_without_values = ""


class DecryptionError(DwcpError):
    """Encrypted text that was changed, is somebody else's, or needs a key that is not here."""


class ResidencyError(DwcpError):
    """A peer asked for a topic that must not leave this region, or not for there."""


class InvalidChangeError(DwcpError):
    """A field or parameter is wrong. The message names it, its value and the remedy.

    Attributes:
        field: May be a path that a user chose.
        remedy: Must not repeat the field, or the value.
    """

    def __init__(self, field: str, value: object, remedy: str) -> None:
        try:
            shown = repr(value)
        except (RecursionError, ValueError):  # nested too deep, or an integer with too many digits
            shown = "..."
        super().__init__(f"{field} = {shown[:200]}: {remedy}")
        self.text_without_values = f"a value was refused: {remedy}"
        self.field = field
        self.remedy = remedy


class MoveError(DwcpError):
    """An image or a guest cannot be moved, or its move cannot be cancelled any more."""


class TaskGraphError(ConfigError):
    """The task graph cannot be placed. The message names the task, file or line."""

    text_without_values = "the task graph cannot be placed"


class TableError(DwcpError):
    """The topic cannot be a table as it was asked for, or a node's file declares the table."""


class PlannerError(DwcpError):
    """The process that places tasks gave no answer."""


class ClockTooFarError(DwcpError):
    """The entity is stamped in the future, so it would hide this change."""

    text_without_values = "an entity is stamped far ahead of Kafka's clock: correct the clocks"

    is_retryable = True


class SchemaRegistryError(DwcpError):
    """A Schema Registry cannot be asked, or refuses a schema."""

    is_retryable = True


class ProtocolError(DwcpError):
    """Bytes on the link that the protocol forbids: the session ends."""


class BadFrameError(ProtocolError):
    """The header is not one of ours."""


class FrameTooLargeError(ProtocolError):
    """The header announces more than the limit."""


class ChecksumError(ProtocolError):
    """The payload is not what its sender hashed."""


class UnexpectedMessageError(ProtocolError):
    """A message that this state of the session does not allow."""


class UnknownSessionError(ProtocolError):
    """A data connection belongs to no session here.

    This is harmless: a peer has tested an address, or a balancer has chosen another node.
    """


class MalformedMessageError(ProtocolError):
    """A control message that does not decode."""


class CreditExceededError(ProtocolError):
    """The peer sent more than it was granted."""


class BadUnitError(ProtocolError):
    """An encoded unit did not give back the bytes that were promised; a key frame mends it."""


class LinkError(DwcpError):
    """The network or the peer failed us."""

    is_retryable = True


class PeerSilentError(LinkError):
    """The peer sent nothing in time. Check firewalls, or raise `link.connect_ms`."""


class TooManyConnectionsError(LinkError):
    """As many sessions or data streams as we take are open."""


class LinkClosedError(LinkError):
    """The connection ended."""


class OtherNodeError(LinkError):
    """An address leads to the right region, but not to the node that is wanted."""


class NodeUnreachedError(LinkError):
    """No address leads to a node that its region has named.

    Open that node's link port, put it behind the listed balancer, or list it in `peers`.
    """


class NotDialledError(LinkError):
    """A peer that is marked `dials-in` has opened no connection. See `dwcp status` there."""


class PeerNotReadingError(LinkError):
    """The peer takes nothing, and more waits for it than is allowed."""


class CrowdedOutError(LinkError):
    """Too many connections have not said who they are, so the oldest of the busiest address go.

    Let only peers reach the link port.
    """


class PeerRefusedError(LinkError):
    """The peer refused the session: `reason_code` says which rule."""

    is_retryable = False

    def __init__(self, reason_code: str, text: str) -> None:
        super().__init__(f"{reason_code}: {text}")
        self.reason_code = reason_code
        self.text = text


class NodeError(DwcpError):
    """The node's HTTP API could not be reached or answered with an error.

    Attributes:
        status: Of the answer, if there was one.
        answered_reason: The `reason` of the error in it.
        may_be_done: The request may have taken effect all the same.
    """

    def __init__(
        self,
        *args: object,
        status: int | None = None,
        answered_reason: str = "",
        may_be_done: bool = False,
    ) -> None:
        super().__init__(*args)
        self.status, self.answered_reason, self.may_be_done = status, answered_reason, may_be_done


def first_error(group: BaseExceptionGroup[DwcpError]) -> DwcpError:
    """Return what ended a group of tasks, however deeply they are nested."""
    error = group.exceptions[0]
    return first_error(error) if isinstance(error, BaseExceptionGroup) else error
