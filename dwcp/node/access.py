"""Who gets in where: builds what a configuration says about HTTP and Kafka."""

import ssl
from collections.abc import Callable, Mapping, Sequence
from functools import partial
from typing import Any, Literal, NamedTuple

import structlog
from cryptography import x509

from connectors.embedded.host import local_address
from connectors.kafka.producer.producers import DEFAULT_COMPRESSION
from dwcp.config.access import WebConfig
from dwcp.config.region import KafkaConfig, RegionConfig
from dwcp.node.kafka_login import rotating_context, sasl_settings
from dwcp.node.secrets import load_token
from schemas.errors import ConfigError
from streams.ownership.assignment import Owner
from streams.ownership.io.rebalance_signal import RebalanceSignal
from streams.web.server.access import Access, AccessSettings
from streams.web.server.bounds import SMALL_WRITES_MAX, WebLimits
from streams.web.server.credentials import Right, Service
from streams.web.server.forwarding import Neighbours
from streams.web.server.guard import Guard
from streams.web.server.residency import AnswerGate
from transport.aio import callers
from transport.aio.reloaded import Reloaded

log = structlog.get_logger(__name__)


class WebTls(NamedTuple):
    """What the files of `web.tls` hold.

    Attributes:
        context: For the web server.
        certificate: The server's; None if only OpenSSL can parse it.
        calling_context: For calls to other nodes.
    """

    context: ssl.SSLContext
    certificate: x509.Certificate | None
    calling_context: ssl.SSLContext


class WebCredentials(NamedTuple):
    """What a node demands of its HTTP clients, and shows to other nodes. It follows its files."""

    tokens: Mapping[Right, Callable[[], str]]
    tls: Reloaded[WebTls] | None
    services: Mapping[Service, Callable[[], str]]


def kafka_client(kafka: KafkaConfig, name: str = "kafka") -> dict[str, Any]:
    """Return aiokafka's settings of a Kafka cluster; `name` is its section, for errors.

    Raises:
        ConfigError: A file or a secret cannot be used, or an extra is not installed.
    """
    client, bootstrap = kafka.client, kafka.bootstrap or local_address(kafka.port)
    settings: dict[str, Any] = {
        "bootstrap_servers": bootstrap,
        "security_protocol": client.security_protocol,
    }
    if client.client_id is not None:
        settings["client_id"] = client.client_id
    if client.rack is not None:
        settings["client_rack"] = client.rack
    if client.max_idle_ms is not None:
        settings["connections_max_idle_ms"] = client.max_idle_ms
    if client.max_request_size is not None:
        settings["max_request_size"] = client.max_request_size
    if client.is_encrypted:
        settings["ssl_context"] = rotating_context(f"{name}.client", client)
    if client.is_sasl:
        settings |= sasl_settings(f"{name}.client", client, bootstrap)
    if client.compression != DEFAULT_COMPRESSION:
        settings["compression_type"] = None if client.compression == "none" else client.compression
    if not client.is_encrypted and client.is_sasl:
        log.warning("kafka.PLAIN", text="name and records travel unencrypted: SASL_SSL")
    return settings


def web_credentials(web: WebConfig) -> WebCredentials:
    """Load the tokens and the files of `web`; raises ConfigError."""
    tokens: dict[Right, Callable[[], str]] = {}
    for right, secret in ((Right.READ, web.read_token), (Right.WRITE, web.write_token)):
        if secret.is_given:
            read = partial(_token, web, right.value)
            tokens[right] = load_token(f"web.{right.value}_token", secret, read)
    if web.write_token_reads and Right.WRITE in tokens:
        tokens.setdefault(Right.READ, tokens[Right.WRITE])
    services = {}
    for name, settings in web.services.items():
        service = Service(name, frozenset(settings.key_spaces) if settings.key_spaces else None)
        read = partial(web.service_token, name)
        services[service] = load_token(f"web.services.{name}.token", settings.token, read)
    return WebCredentials(tokens, web_tls(web), services)


def _token(web: WebConfig, right: Literal["read", "write"]) -> str:
    token = web.token(right)
    assert token is not None, "the setting is given"
    return token


def web_guard(config: RegionConfig, credentials: WebCredentials) -> Guard:
    """Return what guards the web server."""
    web = config.web
    tokens, tls, services = credentials
    if not web.has_rights and not callers.tells_callers():
        text = "this system does not tell who connects, so all its users are obeyed: set tokens"
        log.warning("web.open_to_all_users", text=text)
    small_writes_max = None if "writes_max" in web.model_fields_set else SMALL_WRITES_MAX
    context = None if tls is None else lambda: tls.get().context
    access = AccessSettings(
        config.cluster,
        tokens,
        client_trust=None if web.tls.ca is None else context,
        write_token_reads=web.write_token_reads,
        services=services,
    )
    return Guard(
        (web.bind, web.port),
        Access(access),
        WebLimits(web.connections_max, web.reads_max, web.writes_max, small_writes_max),
        context,
    )


def web_tls(web: WebConfig) -> Reloaded[WebTls] | None:
    """Load the files of `web.tls`, if there are any; raises ConfigError."""
    if web.tls.cert is None:
        return None
    paths = [path for path in (web.tls.cert, web.tls.key, web.tls.ca) if path is not None]
    return Reloaded("web.tls", paths, lambda: _load_web_tls(web))


def _load_web_tls(web: WebConfig) -> WebTls:
    tls = web.tls
    assert tls.cert is not None, "the configuration was checked"
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.minimum_version = ssl.TLSVersion.TLSv1_2
    calling_context = ssl.create_default_context()
    try:
        context.load_cert_chain(tls.cert, tls.key, password=lambda: "")
        if tls.ca is not None:
            context.load_verify_locations(tls.ca)
            context.verify_mode = ssl.CERT_OPTIONAL  # a token does as well
            context.num_tickets = 0  # a resumed session would outlive a change of authority
        # Our own certificate is trusted, too: nodes may share one that nobody signed.
        for path in filter(None, (tls.ca, tls.cert)):
            calling_context.load_verify_locations(path)
    except (OSError, ValueError) as error:
        remedy = f"give readable PEM files that belong together ({error})"
        raise ConfigError("web.tls", str(tls.cert), remedy) from error
    try:
        certificate = x509.load_pem_x509_certificate(tls.cert.read_bytes())
    except (OSError, ValueError):
        certificate = None
    return WebTls(context, certificate, calling_context)


def neighbours_of(
    config: RegionConfig,
    credentials: WebCredentials,
    owners: Callable[[], Mapping[int, Owner]],
    moves: RebalanceSignal,
    nodes: Callable[[], Mapping[str, Sequence[Owner]]],
    gate: AnswerGate,
) -> Neighbours:
    """Return how to reach the region's other nodes; see `Neighbours`."""
    web = config.web
    tokens, tls, _ = credentials
    return Neighbours(
        config.node_name,
        owners,
        moves,
        tokens.get(Right.READ, lambda: None),
        lambda: None if tls is None else tls.get().calling_context,
        tokens.get(Right.WRITE, lambda: None),
        web.regions,
        config.region,
        gate,
        nodes,
        config.web_url,
    )
