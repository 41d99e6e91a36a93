"""Finds the flows in a Strimzi `KafkaMirrorMaker2` resource, API v1beta2 or v1. Pure."""

import itertools
from collections.abc import Iterator
from typing import Any, Final

from dwcp.mirrormaker.model import Cluster, Flow, Scope
from schemas.errors import ConfigError

KIND: Final = "KafkaMirrorMaker2"
SECRETS_FOLDER: Final = "/etc/dwcp/secrets"  # each Kubernetes Secret is mounted under its name

_OFFSETS_TOPIC: Final = "mirrormaker2-cluster-offsets"
_PATTERNS: Final = {
    "topicsPattern": "topics",
    "topicsBlacklistPattern": "topics.exclude",
    "topicsExcludePattern": "topics.exclude",
    "groupsPattern": "groups",
    "groupsBlacklistPattern": "groups.exclude",
    "groupsExcludePattern": "groups.exclude",
}
_LOGINS: Final = ("none", "tls", "plain", "scram-sha-256", "scram-sha-512", "oauth", "custom")


def flattened(value: Any, path: str = "") -> Iterator[tuple[str, str]]:
    """Yield a document's leaves as properties: `spec.mirrors[0].topicsPattern`."""
    if isinstance(value, dict) and value:
        for key, child in value.items():
            yield from flattened(child, f"{path}.{key}" if path else key)
    elif isinstance(value, list) and value:
        for index, child in enumerate(value):
            yield from flattened(child, f"{path}[{index}]")
    elif value is not None:
        yield path, "" if value in ({}, []) else str(value).strip()


def strimzi_flows(resource: Scope) -> list[Flow]:
    """Return the flows of a flattened resource; raises ConfigError."""
    spec = resource.under("spec.")
    clusters = {cluster.text("alias"): cluster for cluster in _entries(spec, "clusters")}

    def end(mirror: Scope, inline: Scope, reference: str) -> Scope:
        if inline.settings:
            return inline
        if (alias := mirror.text(reference)) not in clusters:
            remedy = f"name an alias of spec.clusters: {', '.join(clusters) or 'there is none'}"
            raise ConfigError(f"spec.mirrors.{reference}", alias, remedy)
        return clusters[alias]

    flows = []
    for mirror in _entries(spec, "mirrors"):
        if not _is_running(mirror, "sourceConnector"):
            for setting in mirror.settings.values():
                setting.note = "this mirror has no running sourceConnector"
            continue
        source = end(mirror, mirror.under("source."), "sourceCluster")
        target = end(mirror, spec.under("target."), "targetCluster")
        own = mirror.under("sourceConnector.config.")
        consumer = own.under("consumer.") | own.under("source.consumer.")
        offsets_topic = target.text("config.offset.storage.topic", _OFFSETS_TOPIC)
        flows.append(
            Flow(
                _cluster(source, consumer),
                _cluster(target, own.under("producer.override.")),
                own | _other_connectors(mirror) | mirror.renamed(_PATTERNS),
                consumer,
                target.text("offsetStorageTopic", offsets_topic),
            )
        )
    return flows


def _entries(scope: Scope, name: str) -> list[Scope]:
    entries = (scope.under(f"{name}[{index}].") for index in itertools.count())
    return [*itertools.takewhile(lambda entry: entry.settings, entries)]


def _has(scope: Scope, section: str) -> bool:
    """Tell whether a section is there, if only as `{}`."""
    return scope.text(section, "absent") == "" or bool(scope.under(f"{section}.").settings)


def _is_running(mirror: Scope, connector: str) -> bool:
    state = mirror.choice(f"{connector}.state", "running", "paused", "stopped")
    is_paused = mirror.flag(f"{connector}.pause", default=False)
    if state != "running" or is_paused:
        key = f"{connector}.{'pause' if is_paused else 'state'}"
        mirror.warn(key, "DWCP leaves out the work of a connector that is not running")
        return False
    return _has(mirror, connector)


def _other_connectors(mirror: Scope) -> Scope:
    settings = Scope()
    for connector, features in (
        ("heartbeatConnector", ("emit.heartbeats",)),
        ("checkpointConnector", ("emit.checkpoints", "sync.group.offsets")),
    ):
        if _is_running(mirror, connector):
            names = f"({'|'.join(features)}|group).*"
            settings |= mirror.under(f"{connector}.config.").matching(names)
        else:
            settings |= Scope.of((f"{feature}.enabled", "false") for feature in features)
    return settings


def _cluster(cluster: Scope, overrides: Scope) -> Cluster:
    login = cluster.under("authentication.")
    kind = login.choice("type", *_LOGINS)
    settings = cluster.under("config.") | login.under("config.") | overrides
    settings |= cluster.renamed({"bootstrapServers": "bootstrap.servers"})
    is_sasl = login.flag("sasl", default=False) if kind == "custom" else kind not in _LOGINS[:2]
    protocol = "SASL_" * is_sasl + ("SSL" if _has(cluster, "tls") else "PLAINTEXT")
    client = {"ca": _trusted(cluster, "tls.trustedCertificates")} | _login(login, kind)
    return Cluster(
        cluster.text("alias"), settings | Scope.of([("security.protocol", protocol)]), client
    )


def _login(login: Scope, kind: str) -> dict[str, Any]:
    if kind == "tls":
        pair = login.under("certificateAndKey.")
        return {"cert": _mounted(pair, "certificate"), "key": _mounted(pair, "key")}
    if kind == "oauth":
        for name in login.matching("refreshToken.*|username|clientAssertion.*").settings:
            login.refuse(name, "DWCP logs in with a client secret or an access token")
        token = _mounted(login.under("accessToken."), "key") or login.text("accessTokenLocation")
        oauth = {
            "token_url": login.text("tokenEndpointUri"),
            "client_id": login.text("clientId"),
            "client_secret": {"file": _mounted(login.under("clientSecret."), "key")},
            "token": {"file": token},
            "scope": login.text("scope"),
            "audience": login.text("audience"),
            "ca": _trusted(login, "tlsTrustedCertificates"),
        }
        extensions = login.under("saslExtensions.")
        oauth["extensions"] = {name: extensions.text(name) for name in extensions.settings}
        return {"sasl_mechanism": "OAUTHBEARER", "oauth": oauth}
    if kind in ("none", "custom"):
        return {}
    return {
        "sasl_mechanism": kind.upper(),
        "username": login.text("username"),
        "password": {"file": _mounted(login.under("passwordSecret."), "password")},
    }


def _trusted(scope: Scope, name: str) -> str:
    certificates = _entries(scope, name)
    if not certificates:
        return ""
    path = _mounted(certificates[0], "certificate", "ca.crt")
    for extra in scope.matching(rf"{name}\[(0\]\.pattern|[1-9]\d*\]\..*)").settings:
        scope.text(extra)
        scope.warn(extra, f"DWCP reads one CA file: put all certificates into {path}")
    return path


def _mounted(secret: Scope, entry: str, default: str = "") -> str:
    if "secretName" not in secret:
        return ""
    folder = f"{SECRETS_FOLDER}/{secret.text('secretName')}"
    secret.warn("secretName", f"mount this Secret at {folder}")
    return f"{folder}/{secret.text(entry, default)}"
