"""Turns a MirrorMaker configuration into one node configuration for each target cluster."""

import re
from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

from dwcp.config.region import parse_config
from dwcp.mirrormaker.clients import ClientTranslator, Secret
from dwcp.mirrormaker.flows import FlowTranslator
from dwcp.mirrormaker.keys import explain_unused, refuse_custom_code
from dwcp.mirrormaker.model import Cluster, Flow, Setting, Verdict
from dwcp.mirrormaker.reading import read_flows
from schemas.errors import ConfigError
from schemas.ids import check_region
from streams.federation.peers import check_address
from streams.kafka_access import group_of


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
    path: Path,
    targets: Collection[str] = (),
    regions: Mapping[str, str] | None = None,
    *,
    needs_secrets: bool = False,
) -> Translation:
    """Read and translate a file, without contacting any cluster.

    Args:
        path: Properties, a connector's JSON, or a Strimzi resource.
        targets: Only the flows into these aliases; empty: all.
        regions: Region names for aliases, where the default does not do.
        needs_secrets: Refuse a key whose config provider fails, instead of warning.

    Raises:
        ConfigError: The file cannot be read, or lacks something.
    """
    file, flows = read_flows(path)
    result = Translation([*file.settings.values()], _region_names(flows, regions or {}))
    translators = [*map(FlowTranslator, flows)]
    known = [*dict.fromkeys(flow.target.alias for flow in flows)]
    if not known and not result.having(Verdict.REFUSED):
        remedy = "no flow is enabled: add `SOURCE->TARGET.enabled = true`, or a sourceConnector"
        raise ConfigError("FILE", str(path), remedy)
    if unknown := {*targets} - {*known}:
        raise ConfigError("--clusters", min(unknown), f"flows lead to: {', '.join(known)}")
    configs = {alias: _node_config(alias, translators, result) for alias in targets or known}
    for key, setting in file.settings.items():
        if setting.verdict is Verdict.NOT_NEEDED and not setting.note:
            explain_unused(setting)
        elif setting.unresolved and setting.verdict is not Verdict.NOT_NEEDED:
            is_secret = any(secret.key == key for secret in result.secrets.values())
            (file.warn if is_secret and not needs_secrets else file.refuse)(key, setting.unresolved)
    if not result.having(Verdict.REFUSED):
        for config in configs.values():
            parse_config(config)
        result.configs = configs
    return result


def _region_names(flows: Sequence[Flow], chosen: Mapping[str, str]) -> dict[str, str]:
    names: dict[str, str] = {}
    for alias in dict.fromkeys(end.alias for flow in flows for end in (flow.source, flow.target)):
        if not re.fullmatch(r"[A-Za-z0-9._-]{1,100}", alias):
            raise ConfigError("clusters", alias, "an alias has letters, digits, `.`, `_` and `-`")
        name = chosen.get(alias, re.sub(r"[._]", "-", alias.lower())[:63].strip("-"))
        if not name or name in names.values():
            remedy = f"give it a region name of its own: --region {alias}=NAME"
            raise ConfigError("clusters", alias, remedy)
        names[alias] = check_region("--region", name)
    if unknown := chosen.keys() - names.keys():
        raise ConfigError("--region", min(unknown), f"the aliases in use are: {', '.join(names)}")
    return names


def _node_config(
    target: str, translators: Sequence[FlowTranslator], result: Translation
) -> dict[str, Any]:
    incoming = [each for each in translators if each.flow.target.alias == target]
    outgoing = {t.flow.target.alias: t for t in translators if t.flow.source.alias == target}
    kafka = _connection(incoming[0].flow.target, result)
    mirror: dict[str, Any] = {"sources": {}, "topics": [], "groups": {}, "mirrormaker": {}}
    for translator in incoming:
        flow, reverse = translator.flow, outgoing.get(translator.flow.source.alias)
        name, region = f"{flow.source.alias}->{target}", result.regions[flow.source.alias]
        refuse_custom_code(flow.connector)
        if region in mirror["sources"]:
            raise ConfigError("spec.mirrors", name, "this flow is there twice: merge the two")
        if _connection(flow.target, result) != kafka:
            remedy = "flows into one cluster share one login: give this one a file of its own"
            raise ConfigError("flow", name, remedy)
        source = mirror["sources"][region] = _connection(flow.source, result)
        if factor := translator.replication_factor():
            source["replication_factor"] = factor
        if reverse:
            source["reverse_prefix"] = reverse.prefix
        rules = translator.topics(reverse.prefix if reverse else "")
        if reverse and not (translator.prefix or reverse.prefix):
            _check_no_loop(name, rules, reverse.topics(""))
        earlier_hops = (t for t in translators if t.flow.target.alias == flow.source.alias)
        if any(hop.has_heartbeats and hop is not reverse for hop in earlier_hops):
            rules = translator.relay_heartbeats(rules)
        mirror["topics"] += [{"from": region, **rule} for rule in rules]
        for pattern, options in translator.groups().items():
            key = pattern
            while key in mirror["groups"]:  # another source has the same pattern
                key = f"^{key}"
            mirror["groups"][key] = {"home": region, **options}
        mirror["mirrormaker"][region] = translator.compatibility()
    region = result.regions[target]
    return {
        "region": region,
        "kafka": kafka,
        # As in MirrorMaker, files for other sources can run beside this one.
        "group": {"id": f"{group_of(region)}-from-{'.'.join(sorted(mirror['sources']))}"},
        "mirror": mirror,
        **{name: {"enabled": False} for name in ("state", "consensus", "forecast", "placement")},
    }


def _check_no_loop(
    flow: str, rules: Sequence[Mapping[str, Any]], reverse_rules: Sequence[Mapping[str, Any]]
) -> None:
    """Catch the plain case early. Other overlaps stop at run time, topic by topic."""
    returning = [(rule["topic"], rule.get("exclude")) for rule in reverse_rules]
    for rule in rules:
        if (rule["topic"], rule.get("exclude")) in returning:
            remedy = "with the same names both ways, records would loop: give each flow its topics"
            raise ConfigError(f"{flow}.topics", rule["topic"], remedy)


def _connection(cluster: Cluster, result: Translation) -> dict[str, Any]:
    settings, name = cluster.settings, "bootstrap.servers"
    refuse_custom_code(settings)
    servers = [re.sub(r"^\w+://", "", server) for server in settings.items(name)]
    if not servers:
        raise ConfigError(f"{cluster.alias}.{name}", None, "name its brokers: host:port,host:port")
    for server in servers:
        try:
            check_address(server)
        except ValueError as error:
            settings.refuse(name, f"{server.rpartition('@')[2][:100]!r}: {error}")
    client = ClientTranslator(cluster, result.secrets).client()
    return {"bootstrap": ",".join(servers), "client": client}
