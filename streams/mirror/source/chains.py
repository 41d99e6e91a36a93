"""Whether a mirror topic may be mirrored again. Pure.

Patterns never match mirror topics, so a chain needs a rule with the exact name. That name lists
the regions that the records have passed: `b.a.orders` came from a through b.
"""

from collections.abc import Collection, Mapping

from connectors.encryption import KEYS_TOPIC
from streams.mirror.rules.naming import is_internal
from streams.security.residency import Residency, is_merged

Federation = Mapping[str, Residency | None]
"""All other regions that are known, each with its residency rules if it has announced them."""


def lineage(topic: str, regions: Collection[str]) -> list[tuple[str, str]]:
    """Return each region that a mirror topic came through and its name there, the nearest first."""
    steps = []
    while region := next((name for name in regions if topic.startswith(f"{name}.")), None):
        topic = topic.removeprefix(f"{region}.")
        steps.append((region, topic))
    return steps


def chain_refusal(topic: str, target: str, federation: Federation, own: Residency) -> str:
    """Return why a mirror topic must not go on to a region; empty if it may."""
    for region, name in lineage(topic, {*federation, target}):
        copy, rules = f"it is a copy of a topic of {region}", federation.get(region)
        if region == target:
            return f"{copy}: mirroring it back would be a loop"
        if name == KEYS_TOPIC:  # an erasure could not reach a copy whose rule was removed
            return f"{copy}: keys are mirrored from there without a rule"
        if rules is None:
            return f"{copy}, which has not announced its residency rules: mirror it from there"
        if text := rules.refusal(name, target) or own.refusal(name, target):
            return f"{text} ({copy})"
    return ""


def merged_refusal(topic: str, target: str, federation: Federation) -> str:
    """Return why another region's rules keep `dwcp.merged` back: it holds that region's writes."""
    for region, rules in sorted(federation.items()) if is_merged(topic) else ():
        if region == target:
            continue
        if rules is None:
            return f"{region} has not announced its residency rules: enable gossip in all regions"
        if text := rules.state_refusal(target):
            return f"{text} (a rule of {region})"
    return ""


def inspection_refusal(
    topic: str, origin: str, peer: str, federation: Federation, own: Residency
) -> str:
    """Return why a peer may learn nothing about the records of a topic from region `origin`."""
    if is_internal(topic):
        return f"{topic} is Kafka's or DWCP's own topic"
    if origin == peer:
        return ""
    text = own.refusal(topic, peer) or merged_refusal(topic, peer, federation)
    if not text and federation.get(origin) is not None:
        return chain_refusal(topic, peer, federation, own)
    return text
