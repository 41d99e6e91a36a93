"""Logs in by Kerberos, with a keytab or a ticket cache: the extra `kerberos`.

aiokafka knows only the process's default ticket, and its clients end on the library's errors.
"""

import asyncio
import re
import threading
import uuid
from collections.abc import Generator
from pathlib import Path
from typing import Any, Final, Self

from connectors.kafka.auth.tokens import LoginRefusedError, LoginUnavailableError

_KDC_UNREACHABLE: Final = -1765328228 & 0xFFFFFFFF  # KRB5_KDC_UNREACH
_CODES: Final = re.compile(r".*Minor \(\d+\): ")  # the cause comes last
_NO_SECURITY_LAYER: Final = b"\x01\x00\x00\x00"  # RFC 4752, section 3.3


class KerberosLogin(str):
    """A value for `sasl_kerberos_service_name` that also says who logs in."""

    __slots__ = ("lock", "principal", "store")
    lock: threading.Lock
    principal: str | None
    store: dict[str, str] | None

    @classmethod
    def of(cls, service_name: str, principal: str | None, keytab: Path | None) -> Self:
        """Return a login. With a keytab, the library renews tickets and keeps them in memory."""
        login = cls(service_name)
        login.lock, login.principal, login.store = threading.Lock(), principal, None
        if keytab is not None:
            login.store = {"client_keytab": str(keytab), "ccache": f"MEMORY:{uuid.uuid4().hex}"}
        return login


class KerberosExchange:
    """The client's side of RFC 4752, for one connection."""

    def __init__(self, login: KerberosLogin, host: str) -> None:
        self._login = login
        self._service = f"{login}@{host}"
        self._messages = self._exchange()

    async def step(self, challenge: bytes | None) -> tuple[bytes, bool] | None:
        """Return the next message and whether it gets an answer, or None at the end."""
        return await asyncio.to_thread(self._step, challenge)  # it may wait for the KDC

    def _step(self, challenge: bytes | None) -> tuple[bytes, bool] | None:
        from gssapi.exceptions import GeneralError, GSSError  # noqa: PLC0415 - an extra

        login = self._login
        # One at a time, so that connections share tickets and do not reset each other's cache.
        if not login.lock.acquire(timeout=5):
            raise LoginUnavailableError("Kerberos: the KDC does not answer")
        try:
            return self._messages.send(challenge)
        except StopIteration:
            return None
        except (GSSError, GeneralError) as error:
            is_down = getattr(error, "min_code", 0) == _KDC_UNREACHABLE
            text = f"Kerberos login of {login.principal or 'the default principal'} "
            text += f"to {self._service}: {_CODES.sub('', str(error))}"
            raise (LoginUnavailableError if is_down else LoginRefusedError)(text) from error
        finally:
            login.lock.release()

    def _exchange(self) -> Generator[tuple[bytes, bool], Any]:
        import gssapi  # noqa: PLC0415 - an extra

        login, kerberos = self._login, gssapi.MechType.kerberos
        name = login.principal and gssapi.Name(login.principal, gssapi.NameType.kerberos_principal)
        context = gssapi.SecurityContext(
            name=gssapi.Name(self._service, gssapi.NameType.hostbased_service),
            creds=gssapi.Credentials(
                name=name or None, usage="initiate", mechs=[kerberos], store=login.store
            ),
            mech=kerberos,
            usage="initiate",
        )
        challenge = None
        while not context.complete:
            challenge = yield context.step(challenge) or b"", True
        context.unwrap(challenge)
        yield context.wrap(_NO_SECURITY_LAYER, encrypt=False).message, False
