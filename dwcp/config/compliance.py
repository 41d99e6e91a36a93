"""Compliance mode: what a node has to have, or it does not start or is degraded."""

import os
import re
from collections.abc import Iterable, Iterator, Mapping, Sequence
from typing import Any, Final

from pydantic import BaseModel

from schemas.errors import ConfigError

COPIES_MIN: Final = 3
_ENCRYPTED: Final = ("SSL", "SASL_SSL")
# Settings whose text may look like a URL, although nothing is sent there.
_NAMES: Final = frozenset(
    {"audience", "scope", "client_id", "username", "extensions", "external_id", "cluster"}
)
_STS_VARIABLES: Final = ("AWS_ENDPOINT_URL_STS", "AWS_ENDPOINT_URL")  # the first that is set counts


def check_settings(config: Any) -> None:
    """Check what the configuration says.

    Args:
        config: A `RegionConfig`, which calls this.

    Raises:
        ConfigError: Names all that is lacking.
    """
    link, web = config.link, config.web
    has_tokens = web.read_token.is_given and web.write_token.is_given
    demands = {
        "link.tls (encrypted links)": link.tls.is_given,
        "web.tls (HTTPS)": web.tls.cert is not None,
        "web.read_token and web.write_token, or web.tls.ca (authentication)": (
            has_tokens or web.tls.ca is not None
        ),
        "kafka.client.security_protocol: SSL or SASL_SSL": (
            config.kafka.client.security_protocol in _ENCRYPTED
        ),
        "mirror.schema_registry.url with https://": not config.mirror.schema_registry.is_plain,
        "state.schema_registry.url with https://": not config.state.schema_registry.is_plain,
        "encryption.keys and encryption.key_spaces (encrypted payloads)": bool(
            config.encryption.key_spaces
        ),
        "residency.topics or residency.key_spaces": bool(
            config.residency.topics or config.residency.key_spaces
        ),
        "residency while a link is down: remove fallback.kafka, which reads everything": (
            not config.fallback.kafka
        ),
        "residency at the source: remove mirror.sources, which bypasses its nodes": (
            not config.mirror.sources
        ),
    }
    _require([text for text, is_met in demands.items() if not is_met])


def plain_addresses(config: Any, environ: Mapping[str, str] = os.environ) -> Iterator[ConfigError]:
    """Yield each address of a `RegionConfig` that compliance mode wants encrypted, but is not.

    Every setting is searched, so a new one is covered unless it is listed as a name.
    """
    if not config.compliance:
        return
    texts = dict(_texts("", config))
    uses_aws = any(
        name.endswith(".sasl_mechanism") and text == "AWS_MSK_IAM" for name, text in texts.items()
    )
    if uses_aws and (variable := next(filter(environ.get, _STS_VARIABLES), None)):
        texts[variable] = environ[variable]
    for name, text in texts.items():
        if text.strip().lower().startswith("http:"):
            address = re.sub(r"(?<=//)[^/]*@|\?.*", "", text)  # these parts may hold secrets
            yield ConfigError(name, address, "`compliance: true` needs TLS: use https://")


def _texts(name: str, value: object) -> Iterator[tuple[str, str]]:
    """Yield each text in a setting and below it, with its dotted name."""
    children: Iterable[tuple[object, object]] = ()
    if isinstance(value, str):
        yield name, value
    elif isinstance(value, BaseModel):
        children = ((field, child) for field, child in value if field not in _NAMES)
    elif isinstance(value, dict):
        children = value.items()
    elif isinstance(value, list | tuple):
        children = enumerate(value)
    for key, child in children:
        yield from _texts(f"{name}.{key}".removeprefix("."), child)


def check_kafka(copies: int, quotas: Sequence[dict[str, Any]]) -> None:
    """Check what Kafka says.

    Args:
        copies: Of every topic.
        quotas: Of its clients.

    Raises:
        ConfigError: Names all that is lacking.
    """
    demands = {
        f"replication factor {COPIES_MIN} (it is {copies})": (copies >= COPIES_MIN),
        "a default client quota: `dwcp quota set`": any(row["name"] is None for row in quotas),
    }
    _require([text for text, is_met in demands.items() if not is_met])


def _require(lacking: list[str]) -> None:
    if lacking:
        raise ConfigError("compliance", True, f"this node lacks {'; '.join(lacking)}")  # noqa: FBT003 - the value
