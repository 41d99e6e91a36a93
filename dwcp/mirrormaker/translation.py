"""Turns a MirrorMaker configuration into one node configuration for each target cluster."""

import ipaddress
import json
import re
from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

from dwcp.config.region import parse_config
from dwcp.mirrormaker.clients import ClientTranslator, Secret
from dwcp.mirrormaker.flows import FlowTranslator
from dwcp.mirrormaker.keys import explain_unused, refuse_custom_code
from dwcp.mirrormaker.model import (
    Cluster,
    Flow,
    Setting,
    Verdict,
    cut,
    missing_key,
    refusals_first,
    shown,
)
from dwcp.mirrormaker.name_lists import within_limit
from dwcp.mirrormaker.reading import read_flows
from schemas.addresses import join_address, split_address
from schemas.errors import ConfigError
from schemas.ids import check_region
from streams.federation.peers import check_address
from streams.security.kafka_access import group_of


@dataclass(slots=True)
class Translation:
    """The result. `configs` is empty if a key was refused.

    Attributes:
        settings: Every key of the file, with its verdict.
        regions: The region name of each cluster alias.
        configs: Node configurations, by the alias of their target cluster.
        secrets: By the environment variable that the configurations name.
    """

    settings: list[Setting]
    regions: dict[str, str]
    configs: dict[str, dict[str, Any]] = field(default_factory=dict)
    secrets: dict[str, Secret] = field(default_factory=dict, repr=False)

    def having(self, verdict: Verdict) -> list[Setting]:
        """Return the keys with one verdict."""
        return [setting for setting in self.settings if setting.verdict is verdict]


def translate(
    path: Path | Sequence[Path],
    targets: Collection[str] = (),
    regions: Mapping[str, str] | None = None,
    *,
    needs_secrets: bool = False,
) -> Translation:
    """Read and translate files, without contacting any cluster.

    Args:
        path: One or several files: properties, connectors' JSON, or Strimzi resources.
        targets: Only the flows into these aliases; empty: all.
        regions: Region names for aliases, where the default does not do.
        needs_secrets: Refuse a key whose config provider fails, instead of warning.

    Raises:
        ConfigError: The file cannot be read, or lacks something.
    """
    paths = [path] if isinstance(path, Path) else path
    settings, flows = read_flows(paths)
    result = Translation(settings, {})
    translators = [*map(FlowTranslator, flows)]
    known = [*dict.fromkeys(flow.target.alias for flow in flows)]
    if not known and not result.having(Verdict.REFUSED):
        remedy = "no flow is enabled: add `SOURCE->TARGET.enabled = true`, or a sourceConnector"
        raise ConfigError("FILE", " ".join(map(str, paths)), remedy)
    configs = {}
    with refusals_first(settings):
        result.regions = _region_names(flows, regions or {})
        if unknown := {*targets} - {*known}:
            raise ConfigError("--clusters", min(unknown), f"flows lead to: {', '.join(known)}")
        configs = {alias: _node_config(alias, translators, result) for alias in targets or known}
    _warn_of_shared_aliases(flows)
    used_values = {setting.value for setting in result.having(Verdict.USED)}
    printed = json.dumps(configs, ensure_ascii=False)
    for setting in settings:
        if setting.verdict is Verdict.NOT_NEEDED and not setting.note:
            explain_unused(setting, flows, used_values)
        elif setting.unresolved and setting.verdict is not Verdict.NOT_NEEDED:
            _report_unresolved(setting, printed, needs_secrets=needs_secrets)
    if not result.having(Verdict.REFUSED):
        for config in configs.values():
            parse_config(config)
        result.configs = configs
    return result


def _report_unresolved(setting: Setting, printed: str, *, needs_secrets: bool) -> None:
    """An import can do without a secret, since it prints only the name of a variable for it."""
    in_output = [why for variable, why in setting.unresolved.items() if variable in printed]
    why = [*in_output, *setting.unresolved.values()][0]
    if in_output or needs_secrets or not setting.is_secret or setting.verdict is Verdict.REFUSED:
        setting.refuse(why)
    else:
        setting.warn(why)


def _warn_of_shared_aliases(flows: Sequence[Flow]) -> None:
    """Files and connectors choose their aliases independently, but an alias is one region here."""
    first: dict[str, Cluster] = {}
    for cluster in (end for flow in flows for end in (flow.source, flow.target)):
        if (setting := cluster.settings.settings.get("bootstrap.servers")) is None:
            continue
        earlier = first.setdefault(cluster.alias, cluster).settings
        origin = earlier.settings["bootstrap.servers"].origin
        if origin != setting.origin and not earlier.servers() & cluster.settings.servers():
            setting.warn(
                f"{origin} has other brokers for {cluster.alias}: DWCP takes them for one cluster"
            )


def _region_names(flows: Sequence[Flow], chosen: Mapping[str, str]) -> dict[str, str]:
    names: dict[str, str] = {}
    keys = {end.alias: end.spelling.alias for flow in flows for end in (flow.source, flow.target)}
    for alias, key in keys.items():
        if not re.fullmatch(r"[A-Za-z0-9._-]{1,100}", alias):
            raise ConfigError(key, cut(alias), "an alias has letters, digits, `.`, `_` and `-`")
        name = chosen.get(alias, re.sub(r"[._]", "-", alias.lower())[:63].strip("-"))
        if not name or name in names.values():
            remedy = f"give it a region name of its own: --region {alias}=NAME"
            raise ConfigError(key, alias, remedy)
        names[alias] = check_region("--region", name)
    if unknown := chosen.keys() - names.keys():
        raise ConfigError("--region", min(unknown), f"the aliases in use are: {', '.join(names)}")
    return names


def _node_config(
    target: str, translators: Sequence[FlowTranslator], result: Translation
) -> dict[str, Any]:
    incoming = [each for each in translators if each.flow.target.alias == target]
    outgoing = {t.flow.target.alias: t for t in translators if t.flow.source.alias == target}
    kafka = _target_connection([translator.flow for translator in incoming], result)
    mirror: dict[str, Any] = {"sources": {}, "topics": [], "groups": {}, "mirrormaker": {}}
    first_of: dict[str, FlowTranslator] = {}
    for translator in incoming:
        flow, reverse = translator.flow, outgoing.get(translator.flow.source.alias)
        region = result.regions[flow.source.alias]
        refuse_custom_code(flow.connector)
        source = _connection(flow.source, result)
        if factor := translator.replication_factor():
            source["replication_factor"] = factor
        if reverse:
            source["reverse_prefix"] = reverse.prefix
        rules = translator.topics(reverse.prefix if reverse else "")
        for opposite in translators:
            is_opposite = opposite.flow.name == f"{target}->{flow.source.alias}"
            if is_opposite and not (translator.prefix or opposite.prefix):
                _check_no_loop(flow, rules, opposite.topics(""))
        earlier_hops = (t for t in translators if t.flow.target.alias == flow.source.alias)
        if any(hop.has_heartbeats and hop.flow.source.alias != target for hop in earlier_hops):
            rules = translator.relay_heartbeats(rules)
        rules = [_rule_from(region, rule) for rule in rules]
        first = first_of.setdefault(region, translator)
        if first is not translator:
            _check_same_pair(first, translator, mirror["sources"][region], source)
            mirror["topics"] += _further_rules(flow, rules, mirror["topics"])
            continue
        mirror["sources"][region] = source
        mirror["topics"] += rules
        for pattern, options in translator.groups().items():
            key = pattern
            while key in mirror["groups"]:  # another source has the same pattern
                key = f"^{key}"
            mirror["groups"][key] = {"home": region, **options}
        mirror["mirrormaker"][region] = translator.compatibility()
    mirror |= {"strimzi": True} if any(t.flow.is_strimzi for t in incoming) else {}
    region = result.regions[target]
    return {
        "region": region,
        "kafka": kafka,
        # As in MirrorMaker, files for other sources can run beside this one.
        "group": {"id": f"{group_of(region)}-from-{'.'.join(sorted(mirror['sources']))}"},
        "mirror": mirror,
        **{name: {"enabled": False} for name in ("state", "consensus", "forecast", "placement")},
    }


def _rule_from(region: str, rule: dict[str, Any]) -> dict[str, Any]:
    exclude = {"exclude": within_limit(rule["exclude"])} if "exclude" in rule else {}
    return {"from": region, **rule, **exclude}


def _target_connection(flows: Sequence[Flow], result: Translation) -> dict[str, Any]:
    kafka = _connection(flows[0].target, result)
    for flow in flows[1:]:
        if not _is_same(flow.target, _connection(flow.target, result), kafka):
            remedy = (
                "flows into one cluster share one login and its brokers: make them equal, give "
                "another cluster another alias, or run this flow in a process of its own"
            )
            raise ConfigError(flow.connector.label("flow"), flow.name, remedy)
    return kafka


def _is_same(cluster: Cluster, connection: Mapping[str, Any], first: Mapping[str, Any]) -> bool:
    """Tell whether the first connection to a cluster can stand for another; warn of its id.

    The first one takes the shorter idle time of the two, and the smaller request size.
    """
    client, client_id = dict(connection["client"]), first["client"].get("client_id")
    if client.pop("client_id", client_id) != client_id:
        used = f"{client_id} is used" if client_id else "the first flow has none"
        cluster.settings.warn("client.id", f"ignored: a cluster gets one client id, and {used}")
    if client_id:
        client["client_id"] = client_id
    for name in ("max_idle_ms", "max_request_size"):
        if limits := [given[name] for given in (client, first["client"]) if name in given]:
            client[name] = first["client"][name] = min(limits)
    shares_brokers = {*connection["bootstrap"].split(",")} & {*first["bootstrap"].split(",")}
    rest = {**connection, "client": client, "bootstrap": first["bootstrap"]}
    return bool(shares_brokers) and rest == first


def _check_same_pair(
    first: FlowTranslator,
    further: FlowTranslator,
    first_source: Mapping[str, Any],
    source: Mapping[str, Any],
) -> None:
    """Source connectors of one pair of clusters may differ in their topics and topic options."""
    flow = further.flow
    if not (first.flow.is_connector and flow.is_connector):
        remedy = "this flow is there twice: merge the two, or run each in a process of its own"
        raise ConfigError(flow.connector.label("flow"), flow.name, remedy)
    differences = {
        "their source's brokers, login or replication.factor": not _is_same(
            flow.source, source, first_source
        ),
        "replication.policy": first.prefix != further.prefix,
        "groups, checkpoints or heartbeats": (first.groups(), first.compatibility())
        != (further.groups(), further.compatibility()),
    }
    for subject, differs in differences.items():
        if differs:
            remedy = f"its source connectors differ in {subject}: make them equal"
            raise ConfigError(flow.connector.label("flow"), flow.name, remedy)


def _further_rules(
    flow: Flow, rules: Sequence[dict[str, Any]], earlier: Sequence[dict[str, Any]]
) -> list[dict[str, Any]]:
    """Return what a pair's further source connector adds to the rules."""
    taken = {(rule["from"], rule["topic"]): rule for rule in earlier}
    for rule in rules:
        if taken.get((rule["from"], rule["topic"]), rule) != rule:
            remedy = "two source connectors both select it, with different options: keep one"
            raise ConfigError(flow.connector.label("topics"), rule["topic"], remedy)
    if rules and any(_options_differ(rules[0], rule) for rule in earlier):
        text = "a topic that another source connector selects too is copied once, with the options"
        flow.connector.warn("connector.class", f"{text} of the more specific pattern")
    return [rule for rule in rules if (rule["from"], rule["topic"]) not in taken]


def _options_differ(rule: Mapping[str, Any], other: Mapping[str, Any]) -> bool:
    options = {*rule, *other} - {"topic", "regex", "exclude"}
    return rule["from"] == other["from"] and any(rule.get(o) != other.get(o) for o in options)


def _check_no_loop(
    flow: Flow, rules: Sequence[Mapping[str, Any]], reverse_rules: Sequence[Mapping[str, Any]]
) -> None:
    """Catch the plain case early. Other overlaps stop at run time, topic by topic."""

    def selection(rule: Mapping[str, Any]) -> tuple[str, set[str]]:
        """Each flow excludes other heartbeats."""
        return rule["topic"], {p for p in rule.get("exclude", ()) if not p.endswith("heartbeats")}

    returning = [*map(selection, reverse_rules)]
    for rule in rules:
        if selection(rule) in returning:
            remedy = "with the same names both ways, records would loop: give each flow its topics"
            key = "topicsPattern" if flow.is_strimzi else f"{flow.key_prefix}topics"
            label = flow.connector.label("topics" if "topics" in flow.connector else key)
            raise ConfigError(label, rule["topic"], remedy)


def _broker_address(server: str) -> str:
    """Java's clients ignore a scheme, and take an IPv6 address also without brackets."""
    address = re.sub(r"^\w+://", "", server)
    try:
        host, port = split_address(address)
        ipaddress.IPv6Address(host)
    except ValueError:
        return address
    return join_address(host, port)


def _connection(cluster: Cluster, result: Translation) -> dict[str, Any]:
    settings, name = cluster.settings, "bootstrap.servers"
    refuse_custom_code(settings)
    servers = [_broker_address(server) for server in settings.items(name)]
    if not servers:
        raise missing_key(cluster.spelling.brokers, "name its brokers: host:port,host:port")
    for server in servers:
        try:
            check_address(server)
        except ValueError as error:
            settings.refuse(name, f"{shown(server.rpartition('@')[2])}: {error}")
    client = ClientTranslator(cluster, result.secrets).client()
    return {"bootstrap": ",".join(servers), "client": client}
