"""Tokens for Amazon MSK's IAM access control, from AWS's signer: the extra `aws`."""
# ruff: noqa: PLC0415 - the extra may be missing

import contextlib
import re
import time
from dataclasses import dataclass
from typing import Any

from connectors.kafka.auth.tokens import (
    FetchedTokens,
    LoginRefusedError,
    LoginUnavailableError,
    Token,
)


def region_of(bootstrap_servers: str) -> str | None:
    """Return the AWS region in the names of MSK's brokers."""
    found = re.search(r"\.kafka(?:-serverless)?\.([a-z0-9-]+)\.amazonaws\.com", bootstrap_servers)
    return found[1] if found else None


class MskTokens(FetchedTokens):
    """Tells an IAM login from others with OAUTHBEARER."""


@dataclass(frozen=True)
class MskSigner:
    """Signs with the credentials of a profile or AWS's default chain, or a role they assume."""

    region: str
    profile: str | None
    role_arn: str | None
    session_name: str
    external_id: str | None

    def fetch(self) -> Token:
        """Block until there is a token; raises `LoginRefusedError` or `LoginUnavailableError`."""
        from aws_msk_iam_sasl_signer import MSKAuthTokenProvider
        from botocore import exceptions
        from botocore.credentials import CredentialProvider

        provider = CredentialProvider()
        provider.load = self._credentials
        try:
            token, expires_ms = MSKAuthTokenProvider.generate_auth_token_from_credentials_provider(
                self.region, provider
            )
        except (
            exceptions.ConnectionError,
            exceptions.HTTPClientError,
            exceptions.CredentialRetrievalError,
        ) as error:
            raise LoginUnavailableError(f"AWS gives no credentials: {error}") from error
        except (exceptions.BotoCoreError, exceptions.ClientError, OSError, ValueError) as error:
            raise LoginRefusedError(f"AWS gives no credentials: {error}") from error
        return Token(token, expires_ms / 1_000 - time.time())

    def _credentials(self) -> Any:
        """The signer's own way to assume a role fails unless AWS_DEFAULT_REGION is set."""
        from botocore.credentials import Credentials
        from botocore.session import Session

        session = Session(profile=self.profile)
        session.set_config_variable("region", self.region)
        if (own := session.get_credentials()) is None:
            remedy = "set aws.profile or AWS_ACCESS_KEY_ID, or give the machine or pod a role"
            raise LoginRefusedError(f"no AWS credentials were found: {remedy}")
        if not self.role_arn:
            return own.get_frozen_credentials()
        request = {"RoleArn": self.role_arn, "RoleSessionName": self.session_name}
        request |= {"ExternalId": self.external_id} if self.external_id else {}
        with contextlib.closing(session.create_client("sts")) as sts:
            role = sts.assume_role(**request)["Credentials"]
        return Credentials(role["AccessKeyId"], role["SecretAccessKey"], role["SessionToken"])
