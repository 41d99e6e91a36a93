"""Finds the flows in MirrorMaker's properties, with its precedence of prefixes. Pure."""

import itertools
import re
from typing import Final

from dwcp.mirrormaker.model import Cluster, Flow, Scope
from schemas.errors import ConfigError

CLUSTERS_MAX: Final = 50


def dedicated_flows(file: Scope) -> list[Flow]:
    """Return the enabled flows of a file for `connect-mirror-maker.sh`; raises ConfigError."""
    aliases = file.items("clusters")
    if not 1 < len(aliases) <= CLUSTERS_MAX:
        remedy = f"name 2 to {CLUSTERS_MAX} cluster aliases, as in `clusters = A, B`"
        raise ConfigError("clusters", file.text("clusters") or None, remedy)
    if any(re.search(r"[\s\"']", alias) for alias in aliases):
        remedy = "separate the aliases by commas, without quotes; a comment needs a line of its own"
        raise ConfigError("clusters", file.text("clusters"), remedy)
    for key in file.matching(r".*->.*\.enabled").settings:
        source, _, rest = key.partition("->")
        if source not in aliases or not rest.startswith(tuple(f"{alias}." for alias in aliases)):
            file.warn(key, "ignored: its aliases are not both in `clusters`")
    common_client = file.matching(r"(ssl|sasl|security|bootstrap)\..*")
    flows = []
    for source, target in itertools.permutations(aliases, 2):
        own = file.under(f"{source}->{target}.")
        if not (file.matching("enabled") | own).flag("enabled", default=False):
            for setting in own.matching("(?!enabled$).*").settings.values():
                setting.note = "this flow is not enabled"
            continue
        at_source, at_target = file.under(f"{source}."), file.under(f"{target}.")
        consumer = (
            own.under("consumer.") | at_source.under("consumer.") | own.under("source.consumer.")
        )
        producer = at_target.under("producer.") | own.under("producer.override.")
        flows.append(
            Flow(
                Cluster(
                    source, common_client | at_source | own.under("source.cluster.") | consumer
                ),
                Cluster(
                    target, common_client | at_target | own.under("target.cluster.") | producer
                ),
                file | own,
                consumer,
                (at_target | file).text("offset.storage.topic"),
            )
        )
    return flows


def connector_flow(connector: Scope) -> Flow:
    """Return the flow of a `MirrorSourceConnector` that ran in a Kafka Connect cluster."""
    if connector.text("connector.class").rpartition(".")[2] != "MirrorSourceConnector":
        connector.refuse("connector.class", "give the configuration of the MirrorSourceConnector")
    consumer = connector.under("consumer.") | connector.under("source.consumer.")
    source = connector.under("source.cluster.") | consumer
    target = connector.under("target.cluster.") | connector.under("producer.override.")
    for end, settings in (("source", source), ("target", target)):
        if "bootstrap.servers" not in settings:
            remedy = "name its brokers, and add the login if the Connect worker had it"
            raise ConfigError(f"{end}.cluster.bootstrap.servers", None, remedy)
    # Heartbeats and checkpoints were the work of other connectors.
    defaults = Scope.of((f"emit.{kind}.enabled", "false") for kind in ("heartbeats", "checkpoints"))
    return Flow(
        Cluster(source.text("alias") or "source", source),
        Cluster(target.text("alias") or "target", target),
        defaults | connector,
        consumer,
        connector.text("offsets.storage.topic", "connect-offsets"),
    )
