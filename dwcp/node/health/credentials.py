"""Whether the node's credentials are those that its files hold, and travel encrypted."""

from collections.abc import Iterable, Iterator
from typing import Any, Final

from dwcp.config.compliance import plain_addresses
from dwcp.config.region import RegionConfig
from streams.monitoring.problems import NODE, Problem, ProblemKind, Severity
from transport.aio.reloaded import Reloaded

_CERTIFICATES: Final = ("link.tls", "web.tls")  # `certificates` reports these


def plain_address_problems(config: RegionConfig) -> list[Problem]:
    """Name the addresses for which `dwcp config check` fails in compliance mode."""
    causes = (
        f"{error.field} is the plain address {error.value}, although `compliance` is true"
        for error in plain_addresses(config)
    )
    return [Problem(NODE, ProblemKind.PLAIN_ADDRESS, Severity.DEGRADED, cause) for cause in causes]


def credential_problems(credentials: Iterable[Reloaded[Any]]) -> Iterator[Problem]:
    """Look at all files now: some are otherwise read only for a new connection."""
    for credential in credentials:
        credential.get()
        if credential.is_flawed:
            cause = f"{credential.name} cannot be used: {credential.error}"
            remedy = "correct it; a variable needs a restart, and a file does not"
            yield Problem(NODE, ProblemKind.CREDENTIAL_UNUSABLE, Severity.DEGRADED, cause, remedy)
        elif credential.error and credential.name not in _CERTIFICATES:
            cause = f"the changed files of {credential.name} are not in use: {credential.error}"
            yield Problem(NODE, ProblemKind.CREDENTIAL_UNUSABLE, Severity.WARNING, cause)
