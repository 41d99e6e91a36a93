"""Finds the flows in MirrorMaker's properties, with its precedence of prefixes. Pure."""

import itertools
import re
from collections.abc import Collection
from typing import Final

from dwcp.mirrormaker.keys import FLOW_KEY
from dwcp.mirrormaker.model import Cluster, Flow, Scope, Spelling, cut, producer_id
from schemas.errors import ConfigError

CLUSTERS_MAX: Final = 50

_COMMON_CLIENT: Final = r"(ssl|sasl|security|bootstrap)\..*"


def dedicated_flows(file: Scope) -> list[Flow]:
    """Return the enabled flows of a file for `connect-mirror-maker.sh`; raises ConfigError."""
    aliases = file.items("clusters")
    if not 1 < len(aliases) <= CLUSTERS_MAX:
        remedy = f"name 2 to {CLUSTERS_MAX} cluster aliases, as in `clusters = A, B`"
        raise ConfigError(file.label("clusters"), cut(file.text("clusters")) or None, remedy)
    if faulty := [alias for alias in aliases if re.search(r"[\s\"'=]", alias)]:
        remedy = "separate the aliases by commas, without quotes; a comment needs a line of its own"
        raise ConfigError(file.label("clusters"), cut(faulty[0]), remedy)
    _name_keys(file, aliases)
    common_client = file.matching(_COMMON_CLIENT)

    def cluster(alias: str, settings: Scope) -> Cluster:
        keys = ("clusters", f"{alias}.bootstrap.servers", f"{alias}.")
        return Cluster(alias, settings, Spelling(*map(file.label, keys)))

    flows = []
    for source, target in itertools.permutations(aliases, 2):
        prefix = f"{source}->{target}."
        own = file.under(prefix)
        if not (file.matching("enabled") | own).flag("enabled", default=False):
            _explain_disabled(own, prefix)
            continue
        at_source, at_target = file.under(f"{source}."), file.under(f"{target}.")
        consumer = (
            own.under("consumer.") | at_source.under("consumer.") | own.under("source.consumer.")
        )
        producer = producer_id(own) | at_target.under("producer.") | own.under("producer.override.")
        client = common_client | (file | own).matching(r"client\.id|connections\.max\.idle\.ms")
        flows.append(
            Flow(
                cluster(source, client | at_source | own.under("source.cluster.") | consumer),
                cluster(target, client | at_target | own.under("target.cluster.") | producer),
                file | own,
                consumer,
                (at_target | file).topic("offset.storage.topic"),
                prefix,
            )
        )
    return flows


def _name_keys(file: Scope, aliases: Collection[str]) -> None:
    """Take the prefixes off that MirrorMaker knows; `explain_unused` warns of any other."""
    clusters = "|".join(map(re.escape, sorted(aliases, key=len, reverse=True)))
    prefix = re.compile(rf"({clusters})(?:->(?!\1\.)({clusters}))?\.")
    for key, setting in file.settings.items():
        if match := prefix.match(key):
            setting.name = ("" if match[2] else "source.cluster.") + key[match.end() :]
            if match[2] and re.fullmatch(_COMMON_CLIENT, setting.name):
                setting.name = key
        elif "->" in key and key.endswith(".enabled") and not re.search(rf"\.({FLOW_KEY})$", key):
            setting.warn("ignored: its aliases are not both in `clusters`")


def _explain_disabled(own: Scope, prefix: str) -> None:
    for name, setting in own.without("enabled").settings.items():
        if name.startswith(("topics", "groups")) and "enabled" not in own:
            setting.warn(f"it has no effect without `{prefix}enabled = true`")
        setting.note = setting.note or "this flow is not enabled"
