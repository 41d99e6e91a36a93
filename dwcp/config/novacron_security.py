"""What NovaCron's security settings demand of a node.

Most name no file or key that a node could use. So a setting is kept if the node's own settings give
the same protection, and refused otherwise.
"""

import re
from collections.abc import Callable, Iterator
from typing import Any, Final, NamedTuple

from dwcp.config.compliance import plain_addresses
from dwcp.config.novacron_keys import snake_case
from dwcp.config.novacron_values import seconds
from schemas.addresses import split_address

_PROTECTIVE: Final = re.compile(
    r"(^|[_.])(ca|jwt|rbac|acls?|mfa|sasl|cors|plain|psk|hmac|pbft|bft)([_.]|$)"
    r"|(^|[_.])([md]?tls|ssl)|wireguard|ipsec|vpn|kerberos|oidc|saml|ldap"
    r"|(api|private|public|shared)_?key|key_(file|path|rotation)|cert|auth|token|secret|passw"
    r"|credential|encrypt|cipher|secur|audit|byzantine|trust|verif|signature|signing|pinning"
    r"|allow|deny|whitelist|blacklist|firewall|rate_limit|network_policy"
    r"|residency|compliance|members_only|replicated"
)
_PROTECTIVE_PROTOCOL: Final = re.compile(
    r"([a-z]+[-_+])?([md]?tls|ssl|quic|wireguard|ipsec|[a-z]?bft|byzantine)([-_+v\d][\w.]*)?"
)
_LOOPBACK: Final = re.compile(r"localhost|127(\.\d+){3}|::1")


class Demand(NamedTuple):
    """A protection.

    Attributes:
        is_met: Whether a `RegionConfig` gives it.
        remedy: What to write if not.
    """

    is_met: Callable[[Any], bool]
    remedy: str


def _impossible(remedy: str) -> Demand:
    return Demand(lambda _: False, remedy)


def _is_private(kafka: Any) -> bool:
    """Tell whether connections to a cluster are encrypted, or stay on this machine."""
    hosts = [split_address(address)[0] for address in (kafka.bootstrap or "").split(",") if address]
    return kafka.client.is_encrypted or all(map(_LOOPBACK.fullmatch, hosts))


def _reads_regions_privately(config: Any) -> bool:
    return all(map(_is_private, [*config.fallback.kafka.values(), *config.mirror.sources.values()]))


def _uses_only_https(config: Any) -> bool:
    return not any(plain_addresses(config.model_copy(update={"compliance": True})))


_BETWEEN_REGIONS: Final = (
    Demand(
        lambda config: not config.link.plain,
        "links would be neither encrypted nor authenticated: turn link.plain off, and set link.tls",
    ),
    Demand(
        _reads_regions_privately,
        "another region's Kafka would be read unencrypted: set client.security_protocol to SSL or "
        "SASL_SSL in each entry of fallback.kafka and mirror.sources",
    ),
)
_IN_TRANSIT: Final = (
    *_BETWEEN_REGIONS,
    Demand(
        lambda config: config.web.is_local or config.web.tls.cert is not None,
        "the node's HTTP API would be unencrypted: set web.tls, or bind it to loopback",
    ),
    Demand(
        lambda config: _is_private(config.kafka),
        "Kafka would be reached unencrypted: set kafka.client.security_protocol to SSL or SASL_SSL",
    ),
    Demand(_uses_only_https, "another setting has an address with http://: write https://"),
)
_AUTHENTICATED: Final = (
    *_BETWEEN_REGIONS,
    Demand(
        lambda config: config.web.has_rights,
        "the node's HTTP API would ask for no login, and cannot use NovaCron's logins: set "
        "web.read_token and web.write_token, or web.tls with ca",
    ),
)
_NO_REMOTE_LOGIN: Final = Demand(
    lambda config: config.web.is_local,
    "the node's HTTP API has no second factor: bind it to loopback, so that people go through "
    "NovaCron, or remove this key",
)
_AT_REST: Final = Demand(
    lambda config: bool(config.encryption.key_spaces),
    "Kafka would store entities unencrypted: set encryption.keys and encryption.key_spaces, or "
    "encrypt the brokers' disks and remove this key",
)
_NO_TLS_1_2: Final = Demand(
    lambda config: config.web.is_local,
    "links use TLS 1.3, but the node's HTTP API also accepts 1.2: bind it to loopback, or remove "
    "this key",
)
_BYZANTINE: Final = _impossible(
    "DWCP does not withstand a malicious region, but trusts each one that it links with: if you "
    "do too, remove this key"
)
_NO_JWT: Final = _impossible(
    "a node checks no JWT: set web.read_token and web.write_token, and remove this key"
)
_NO_NODE_LIST: Final = _impossible(
    "a node admits regions: name them in `peers`, and remove this key"
)
_ONE_CIPHER: Final = _impossible("DWCP encrypts entities with aes-256-gcm: write that")

Demands = Callable[[Any], tuple[Demand, ...]]


def _if_on(*demands: Demand) -> Demands:
    """Demand these unless a value clearly asks for nothing."""
    return lambda value: () if value in (False, None, "", [], {}, "none") else demands


def _of_protocol(name: Any) -> tuple[Demand, ...]:
    return (_BYZANTINE,) if re.search("byzantine|bft", str(name).lower()) else ()


def _of_cipher(name: Any) -> tuple[Demand, ...]:
    return _BETWEEN_REGIONS if str(name).lower() == "aes-256-gcm" else (_ONE_CIPHER,)


def _of_link_version(version: Any) -> tuple[Demand, ...]:
    is_known = str(version) in ("1.0", "1.1", "1.2", "1.3")
    return _BETWEEN_REGIONS if is_known else (_impossible("write a TLS version up to 1.3"),)


def _of_network_version(version: Any) -> tuple[Demand, ...]:
    return (*_of_link_version(version), *([_NO_TLS_1_2] if str(version) == "1.3" else []))


def _of_rotation(interval: Any) -> tuple[Demand, ...]:
    hours = seconds(interval) / 3_600
    remedy = f"keys would be used for longer: set encryption.rotate_hours to {hours:g} or less"
    return (
        (Demand(lambda config: config.encryption.rotate_hours <= hours, remedy),) if hours else ()
    )


def _of_method(method: Any) -> tuple[Demand, ...]:
    return _BETWEEN_REGIONS if method == "mtls" else _if_on(*_AUTHENTICATED)(method)


def _of_mesh(mode: Any) -> tuple[Demand, ...]:
    return () if mode in ("PERMISSIVE", "DISABLE", "UNSET") else _BETWEEN_REGIONS


DEMANDS: Final[dict[str, Demands]] = {
    "tls_enabled": _if_on(*_BETWEEN_REGIONS),
    "mutual_tls": _if_on(*_BETWEEN_REGIONS),
    "transport.tls.min_version": _of_link_version,
    "consensus.algorithm": _of_protocol,
    "consensus.byzantine_tolerance": _if_on(_BYZANTINE),
    "network.enable_tls": _if_on(*_IN_TRANSIT),
    "network.tls.enabled": _if_on(*_IN_TRANSIT),
    "network.tls.min_version": _of_network_version,
    "security.enabled": _if_on(*_BETWEEN_REGIONS),
    "security.enable_mtls": _if_on(*_BETWEEN_REGIONS),
    "security.client_cert_path": _if_on(*_BETWEEN_REGIONS),
    "security.tls_enabled": _if_on(*_IN_TRANSIT),
    "security.enable_encryption": _if_on(*_IN_TRANSIT),
    "security.encryption_algo": _of_cipher,
    "security.encryption.algorithm": _of_cipher,
    "security.encryption.enable_in_transit": _if_on(*_IN_TRANSIT),
    "security.encryption.enable_at_rest": _if_on(_AT_REST),
    "security.encryption.key_rotation": _of_rotation,
    "security.enable_auth": _if_on(*_AUTHENTICATED),
    "security.auth_method": _of_method,
    "security.authentication": _if_on(*_AUTHENTICATED),
    "security.zero_trust": _if_on(*_AUTHENTICATED),
    "security.mfa_required": _if_on(_NO_REMOTE_LOGIN),
    "security.jwt_secret_file": _if_on(_NO_JWT),
    "security.trusted_nodes": _if_on(_NO_NODE_LIST),
    "service_mesh.mtls.mode": _of_mesh,
}


def is_protective(name: str) -> bool:
    """Tell whether a key's name sounds like a safeguard."""
    return _PROTECTIVE.search(snake_case(name)) is not None


def protective_keys(origin: str, value: Any) -> Iterator[str]:
    """Yield the outermost keys below `origin` whose names or values sound like safeguards."""
    if isinstance(value, str) and _PROTECTIVE_PROTOCOL.fullmatch(value.lower()):
        yield origin
    elif isinstance(value, dict | list):
        for name, child in value.items() if isinstance(value, dict) else enumerate(value):
            if is_protective(str(name)):
                yield f"{origin}.{name}"
            else:
                yield from protective_keys(f"{origin}.{name}", child)
