"""Whether the next TLS handshake could succeed. Open sessions outlive their certificates."""

from collections.abc import Iterator
from datetime import UTC, datetime, timedelta
from typing import TYPE_CHECKING, Final

from cryptography import x509

from dwcp.node.access import WebTls
from streams.monitoring.problems import NODE, Problem, ProblemKind, Severity
from transport.aio.reloaded import Reloaded

if TYPE_CHECKING:  # a node without links does not load their code
    from transport.aio.tls import LinkTls

NOTICE: Final = timedelta(days=14)


def link_certificate_problems(tls: "LinkTls") -> Iterator[Problem]:
    """Check the certificate in use, and the authorities that vouch for it."""
    own, *authorities = tls.chain()
    remedy = "renew it, for example with `dwcp certs rotate`; the node needs no restart"
    yield from _check("links", "the certificate in link.tls.cert", own, remedy)
    replacement = (
        "run `dwcp certs rotate` with --authority, then without options, then with --drop-old, and "
        "distribute the files after each step"
    )
    for authority in authorities:
        name = f"the certificate of the authority {authority.subject.rfc4514_string()}"
        yield from _check("links", name, authority, replacement)
    if tls.reload_error:
        cause = f"the changed files of link.tls are not in use: {tls.reload_error}"
        yield Problem("links", ProblemKind.CERTIFICATE_UNUSABLE, Severity.WARNING, cause)


def web_certificate_problems(tls: Reloaded[WebTls]) -> Iterator[Problem]:
    """Check the certificate in use, which after half a renewal is not the one in the file."""
    remedy = "renew it; the node needs no restart"
    if (certificate := tls.get().certificate) is None:
        cause = "the dates of web.tls.cert cannot be read, so its expiry would go unnoticed"
        yield Problem(NODE, ProblemKind.CERTIFICATE_UNUSABLE, Severity.WARNING, cause, remedy)
    else:
        yield from _check(NODE, "the certificate in web.tls.cert", certificate, remedy)
    if tls.error:
        cause = f"the changed files of web.tls are not in use: {tls.error}"
        yield Problem(NODE, ProblemKind.CERTIFICATE_UNUSABLE, Severity.WARNING, cause)


def _check(module: str, name: str, certificate: x509.Certificate, remedy: str) -> Iterator[Problem]:
    now = datetime.now(UTC)
    start, end = certificate.not_valid_before_utc, certificate.not_valid_after_utc
    if now > end:
        cause = f"{name} expired on {end:%Y-%m-%d %H:%M} UTC, so new connections are refused"
        yield Problem(module, ProblemKind.CERTIFICATE_EXPIRED, Severity.DEGRADED, cause, remedy)
    elif now < start:
        cause = f"{name} is not valid before {start:%Y-%m-%d %H:%M} UTC"
        remedy = "correct the clock of this machine, or of the one that issued it"
        yield Problem(module, ProblemKind.CERTIFICATE_EXPIRED, Severity.DEGRADED, cause, remedy)
    elif end - now < NOTICE:
        cause = f"{name} expires on {end:%Y-%m-%d %H:%M} UTC"
        yield Problem(module, ProblemKind.CERTIFICATE_EXPIRING, Severity.WARNING, cause, remedy)
