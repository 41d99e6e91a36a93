"""Finds the flows in a Strimzi `KafkaMirrorMaker2` resource, API v1beta2 or v1. Pure."""

import re
from collections import defaultdict
from typing import Any, Final

from dwcp.mirrormaker.companions import WORK, compare_with_source, switched_off, work_of
from dwcp.mirrormaker.model import Cluster, Flow, Scope, Spelling, producer_id
from dwcp.mirrormaker.name_lists import warn_of_replaced_list
from dwcp.mirrormaker.strimzi_schema import check_keys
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
_MECHANISMS: Final = {kind: kind.upper() for kind in _LOGINS[2:5]} | {"oauth": "OAUTHBEARER"}


def strimzi_flows(resource: Scope) -> list[Flow]:
    """Return the flows of a flattened resource; raises ConfigError."""
    check_keys(resource)
    spec = resource.under("spec.")
    clusters = _clusters(spec)

    def end(mirror: Scope, inline: Scope, reference: str) -> Scope:
        if inline.settings:
            return inline
        if (alias := mirror.text(reference)) not in clusters:
            remedy = f"name an alias of spec.clusters: {', '.join(clusters) or 'there is none'}"
            raise ConfigError(mirror.spelled(reference), alias, remedy)
        return clusters[alias]

    flows = []
    for mirror in _entries(spec, "mirrors").values():
        if not _is_running(mirror, "sourceConnector"):
            _leave_out(mirror)
            continue
        source = end(mirror, mirror.under("source."), "sourceCluster")
        target = end(mirror, spec.under("target."), "targetCluster")
        own = mirror.under("sourceConnector.config.")
        consumer = own.under("consumer.") | own.under("source.consumer.")
        producer = producer_id(own) | own.under("producer.override.")
        client_id = own.matching(r"client\.id")
        offsets_topic = target.topic("config.offset.storage.topic", _OFFSETS_TOPIC)
        flows.append(
            Flow(
                _cluster(source, client_id, own.under("source.cluster.") | consumer),
                _cluster(target, client_id, own.under("target.cluster.") | producer),
                _with_patterns(own | _other_connectors(mirror, own), mirror),
                consumer,
                target.topic("offsetStorageTopic", offsets_topic),
                is_strimzi=True,
            )
        )
    return flows


def _with_patterns(settings: Scope, mirror: Scope) -> Scope:
    for field, name in _PATTERNS.items():
        if field in mirror and name in settings:
            warn_of_replaced_list(settings.settings[name], mirror.settings[field])
        settings |= mirror.renamed({field: name})
    return settings


def _entries(scope: Scope, name: str) -> dict[str, Scope]:
    """Return the entries of a list, by their keys."""
    entries: dict[str, Scope] = defaultdict(Scope)
    for key, setting in scope.settings.items():
        if match := re.match(rf"({name}\[\d+\])\.", key):
            entries[match[1]].settings[key[match.end() :]] = setting
    return entries


def _clusters(spec: Scope) -> dict[str, Scope]:
    entries, keys = _entries(spec, "clusters"), dict[str, str]()
    for key, cluster in entries.items():
        alias = cluster.text("alias")
        if keys.setdefault(alias, key) != key:
            remedy = f"spec.{keys[alias]} and spec.{key} have this alias: give each its own"
            raise ConfigError(cluster.spelled("alias"), alias, remedy)
    return {alias: entries[key] for alias, key in keys.items()}


def _leave_out(mirror: Scope) -> None:
    first = next(iter(mirror.settings))
    if "sourceCluster" in mirror or _has(mirror, "source"):
        mirror.leave_out(first, "skipped: this mirror has no running sourceConnector")
    else:
        mirror.refuse(first, "this entry has no source: remove its dash, if it continues another")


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


def _other_connectors(mirror: Scope, source: Scope) -> Scope:
    settings = Scope()
    for kind in WORK:
        if _is_running(mirror, f"{kind}Connector"):
            companion = mirror.under(f"{kind}Connector.config.")
            compare_with_source(kind, companion, source)
            settings |= work_of(kind, companion)
            continue
        settings |= switched_off(kind)
        for key in switched_off(kind).settings:
            if source.peek(key).lower() == "true":
                source.warn(key, f"it has no effect without a running {kind}Connector")
    return settings


def _cluster(cluster: Scope, defaults: Scope, overrides: Scope) -> Cluster:
    """Strimzi applies Java properties last, so they replace what `tls` and `authentication` say."""
    login = cluster.under("authentication.")
    kind = login.choice("type", *_LOGINS)
    is_sasl = login.flag("sasl", default=False) if kind == "custom" else kind not in _LOGINS[:2]
    protocol = "SASL_" * is_sasl + ("SSL" if _has(cluster, "tls") else "PLAINTEXT")
    implied = [("security.protocol", protocol)]
    if kind in _MECHANISMS:
        implied.append(("sasl.mechanism", _MECHANISMS[kind]))
    settings = cluster.renamed({"bootstrapServers": "bootstrap.servers"}) | login.under("config.")
    settings = defaults | settings | Scope.of(implied) | cluster.under("config.") | overrides
    protocol = settings.peek("security.protocol").upper()

    def has_store(store: str) -> bool:
        return bool(settings.matching(rf"ssl\.{store}\.(location|certificates|key)").settings)

    client: dict[str, Any] = {}
    if protocol.endswith("SSL") and not has_store("truststore"):
        client |= _trusted(cluster, "tls.trustedCertificates")
    if kind == "tls":
        applies = protocol.endswith("SSL") and not has_store("keystore")
    else:
        applies = protocol.startswith("SASL") and "sasl.jaas.config" not in settings
    if applies:
        client |= _login(login, kind)
        if "sasl_mechanism" in client:
            client["sasl_mechanism"] = settings.text("sasl.mechanism").upper()
    elif kind not in ("none", "custom"):
        login.leave_out("type", "not used: `config` replaces this login, or `tls` is missing")
    keys = ("alias", "bootstrapServers", "authentication." * (kind == "custom") + "config.")
    return Cluster(cluster.text("alias"), settings, Spelling(*map(cluster.spelled, keys)), client)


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
            **_trusted(login, "tlsTrustedCertificates"),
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


def _trusted(scope: Scope, name: str) -> dict[str, Any]:
    """While Strimzi replaces a CA's key, only a pattern covers the old certificate as well."""
    files, patterns = [], []
    for secret in _entries(scope, name).values():
        if "certificate" in secret or "pattern" not in secret:
            files.append(_mounted(secret, "certificate", "ca.crt"))
        if "pattern" in secret:
            patterns.append(_mounted(secret, "pattern"))
    further = [*filter(None, files[1:] + patterns)]
    return {"ca": files[0] if files else "", "ca_files": further or None}


def _mounted(secret: Scope, entry: str, default: str = "") -> str:
    if "secretName" not in secret:
        return ""
    folder = f"{SECRETS_FOLDER}/{secret.text('secretName')}"
    secret.warn("secretName", f"mount this Secret at {folder}")
    return f"{folder}/{secret.text(entry, default)}"
