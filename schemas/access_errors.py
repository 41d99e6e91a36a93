"""Errors about getting in: over a link, over HTTP, and into Kafka.

::

    LogError
    ├── KafkaAccessError             Kafka does not let us in, or not do it (not retryable)
    └── UnsupportedApiError          its brokers lack a request (not retryable)
    LinkError
    ├── OtherUserError               of this machine, on a plain link (not retryable)
    └── TlsError                     no encrypted connection came about (not retryable)
        ├── UntrustedCertificateError, CertificateExpiredError, NoCertificateError
        ├── WrongIdentityError       a good certificate of somebody else
        └── NotTlsError, UnexpectedTlsError
    DwcpError
    └── AccessDeniedError            a request over HTTP has not the right
        └── UnauthorizedError, ForbiddenError
"""

from typing import ClassVar

from schemas.errors import DwcpError, LinkError, LogError


class KafkaAccessError(LogError):
    """Kafka does not let us in, or not do that: names what is missing; an operator has to act."""

    is_retryable = False


class UnsupportedApiError(LogError):
    """The brokers lack a request, or the version of it that is needed."""

    is_retryable = False


class OtherUserError(LinkError):
    """Another user of this machine dialled a plain link on loopback. Set `link.tls`."""

    is_retryable = False


class TlsError(LinkError):
    """No encrypted connection came about; an operator has to act."""

    is_retryable = False


class UntrustedCertificateError(TlsError):
    """One side does not trust the other's certificate. Give both the same `link.tls.ca`."""


class CertificateExpiredError(TlsError):
    """A certificate is not valid at this time. Run `dwcp certs rotate`, or correct the clock."""


class NoCertificateError(TlsError):
    """The dialling side showed no certificate. Set `link.tls` on both sides."""


class WrongIdentityError(TlsError):
    """The certificate is for another region or federation. Issue the right one."""


class NotTlsError(TlsError):
    """This side encrypts, and the other does not.

    Set `link.tls` on both sides, and give `peers` the port of the peer's `link.listen`.
    """


class UnexpectedTlsError(TlsError):
    """The other side encrypts, and this one does not. Set `link.tls` on both sides."""


class AccessDeniedError(DwcpError):
    """A request over HTTP has not the right; `status` is HTTP's."""

    status: ClassVar[int]


class UnauthorizedError(AccessDeniedError):
    """The request has no valid bearer token or certificate."""

    status = 401


class ForbiddenError(AccessDeniedError):
    """The bearer token or certificate lacks this permission."""

    status = 403
