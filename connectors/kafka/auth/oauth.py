"""Asks a token endpoint for an access token, by the client credentials grant of RFC 6749.

Client assertions, refresh tokens and HTTP proxies are not supported. Another program can get such
tokens, and write them to the file of `oauth.token`.
"""

import asyncio
import base64
import contextlib
import json
import math
import re
import ssl
import time
from collections.abc import Callable, Mapping
from dataclasses import dataclass
from http import HTTPStatus
from typing import Any, Final
from urllib.parse import quote_plus

import aiohttp

from connectors.kafka.auth.credentials import Password
from connectors.kafka.auth.tokens import LoginRefusedError, LoginUnavailableError, Token

TIMEOUT_S: Final = 8.0
ANSWER_BYTES_MAX: Final = 1 << 20
UNKNOWN_LIFETIME_S: Final = 60.0
_BUSY: Final = (HTTPStatus.REQUEST_TIMEOUT, HTTPStatus.TOO_MANY_REQUESTS)


@dataclass(frozen=True)
class TokenEndpoint:
    """An OAuth or OIDC token endpoint, and who we are there.

    Attributes:
        parameters: Further fields of the request, such as `scope`.
        urlencode: RFC 6749 asks for it, but Kafka's Java client does not by default.
    """

    url: str
    client_id: str
    client_secret: Password
    context: Callable[[], ssl.SSLContext]
    parameters: Mapping[str, str]
    urlencode: bool = False

    def fetch(self) -> Token:
        """Block until there is a token; raises `LoginRefusedError` or `LoginUnavailableError`."""
        *earlier, last = self.client_secret.spellings()
        for secret in earlier:
            with contextlib.suppress(LoginRefusedError):
                return self._fetch_with(secret)
        return self._fetch_with(last)

    def _fetch_with(self, secret: str) -> Token:
        name = f"the token endpoint {self.url}"
        try:
            status, answer = asyncio.run(self._post(secret))
        except aiohttp.ClientConnectorCertificateError as error:
            text = f"{name} is not trusted: set oauth.ca ({error.certificate_error})"
            raise LoginRefusedError(text) from error
        except (aiohttp.ClientError, OSError, ValueError) as error:
            # Not its repr, which has the request's headers.
            cause = str(error) or f"no answer within {TIMEOUT_S:g} s"
            raise LoginUnavailableError(f"{name} cannot be reached: {cause}") from error
        if status != HTTPStatus.OK:
            said = " ".join(str(answer.get(key, "")) for key in ("error", "error_description"))
            said = " ".join([str(status), *said.replace(secret.strip(), "***").split()])[:200]
            if status >= HTTPStatus.INTERNAL_SERVER_ERROR or status in _BUSY:
                raise LoginUnavailableError(f"{name} is unavailable: {said}")
            raise LoginRefusedError(f"{name} refused the client {self.client_id}: {said}")
        token = answer.get("access_token")
        if not isinstance(token, str) or not re.fullmatch("[!-~]+", token):
            raise LoginRefusedError(f"{name} answered without an access_token: check the URL")
        self.client_secret.note_accepted(secret)
        return Token(token, _lifetime_s(token, answer.get("expires_in")))

    async def _post(self, secret: str) -> tuple[int, dict[str, Any]]:
        login = ":".join(map(quote_plus if self.urlencode else str, (self.client_id, secret)))
        headers = {
            "Authorization": f"Basic {base64.b64encode(login.encode()).decode()}",
            "Accept": "application/json",
        }
        form = {"grant_type": "client_credentials", **self.parameters}
        async with (
            aiohttp.ClientSession(timeout=aiohttp.ClientTimeout(total=TIMEOUT_S)) as session,
            session.post(
                self.url, data=form, headers=headers, ssl=self.context(), allow_redirects=False
            ) as response,
        ):
            try:
                body = await response.content.readexactly(ANSWER_BYTES_MAX)
            except asyncio.IncompleteReadError as whole:
                body = whole.partial
            return response.status, _json_object(body)


def _json_object(content: bytes) -> dict[str, Any]:
    with contextlib.suppress(ValueError, RecursionError):
        if isinstance(value := json.loads(content), dict):
            return value
    return {}


def _lifetime_s(token: str, expires_in: Any) -> float:
    """`expires_in` is optional, and some servers send it as text; a JWT also has `exp`."""
    try:
        if expires_in is None:
            claims = _json_object(base64.urlsafe_b64decode(token.split(".")[1] + "=="))
            expires_in = claims["exp"] - time.time()
        lifetime_s = float(expires_in)
    except (LookupError, OverflowError, TypeError, ValueError):
        return UNKNOWN_LIFETIME_S
    return lifetime_s if 0 < lifetime_s < math.inf else UNKNOWN_LIFETIME_S
