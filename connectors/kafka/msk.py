"""Tokens for Amazon MSK's IAM access control, from AWS's signer: the extra `aws`."""

import re
import time
from dataclasses import dataclass

from connectors.kafka.tokens import LoginRefusedError, LoginUnavailableError, Token


def region_of(bootstrap_servers: str) -> str | None:
    """Return the AWS region in the names of MSK's brokers."""
    found = re.search(r"\.kafka(?:-serverless)?\.([a-z0-9-]+)\.amazonaws\.com", bootstrap_servers)
    return found[1] if found else None


@dataclass(frozen=True)
class MskSigner:
    """Signs with a profile's credentials, a role's, or those of AWS's default chain."""

    region: str
    profile: str | None
    role_arn: str | None
    session_name: str

    def fetch(self) -> Token:
        """Block until there is a token; raises `LoginRefusedError` or `LoginUnavailableError`."""
        from aws_msk_iam_sasl_signer import MSKAuthTokenProvider as Signer  # noqa: PLC0415 - extra
        from botocore import exceptions  # noqa: PLC0415

        try:
            if self.role_arn:
                signed = Signer.generate_auth_token_from_role_arn(
                    self.region, self.role_arn, self.session_name
                )
            elif self.profile:
                signed = Signer.generate_auth_token_from_profile(self.region, self.profile)
            else:
                signed = Signer.generate_auth_token(self.region)
        except (
            exceptions.ConnectionError,
            exceptions.HTTPClientError,
            exceptions.CredentialRetrievalError,
        ) as error:
            raise LoginUnavailableError(f"AWS gives no credentials: {error}") from error
        except (AttributeError, exceptions.NoCredentialsError) as error:  # the signer reads None
            remedy = "set aws.profile or AWS_ACCESS_KEY_ID, or give the machine or pod a role"
            raise LoginRefusedError(f"no AWS credentials were found: {remedy}") from error
        except (exceptions.BotoCoreError, exceptions.ClientError, OSError, ValueError) as error:
            raise LoginRefusedError(f"AWS gives no credentials: {error}") from error
        token, expires_ms = signed
        return Token(token, expires_ms / 1_000 - time.time())
