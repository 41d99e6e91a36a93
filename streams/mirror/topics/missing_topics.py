"""Finds topics that were mirrored under a pattern, and that the source no longer lists.

Kafka lists neither a deleted topic nor one whose rights were revoked. In the second case the mirror
topic falls behind, so it must not vanish from the status. Its stored position identifies it.
"""

from connectors.log import Log, TopicDescription, TopicInfo
from streams.mirror.positions.store import PositionStores
from streams.mirror.protocol.messages import Listing
from streams.mirror.rules.naming import target_name
from streams.mirror.rules.rule import Rule
from streams.mirror.rules.rules import Rules, match_rules
from streams.mirror.sharing.workload import Workload


def unlisted(names: list[str], rules: list[Rule], listing: Listing | None) -> dict[str, Rule]:
    """Return the rule of each of these source topics that its pattern should have listed."""
    if listing is None:
        return {}
    absent = {*names}.difference(listing.topics, listing.left_out)
    return {
        name: rule
        for name, rule in match_rules(rules, sorted(absent)).items()
        if not rule.pattern.is_name and listing.covers(rule)
    }


async def find_missing_topics(
    log_: Log,
    workload: Workload,
    stores: PositionStores,
    rules: Rules,
    source: str,
    listing: Listing | None,
) -> dict[str, TopicInfo]:
    """Return the mirror topics that this node answers for, by source topic; raises LogError."""
    source_rules = rules.of(source)
    if listing is None or all(rule.pattern.is_name for rule in source_rules):
        return {}
    names = [
        topic.removeprefix(f"{source}.")
        for topic in await log_.list_topics()
        if topic.startswith(f"{source}.") or f"{source}/{topic}" in rules.same_named
    ]
    names += [topic for region, topic in rules.renamed.values() if region == source]
    candidates = {
        target_name(rule, name): name
        for name, rule in unlisted(names, source_rules, listing).items()
        if workload.owns(source, name, 0)
    }
    if not candidates:
        return {}
    contents = await stores.of(source).claim(0)
    return {
        candidates[target]: description.info
        for target, description in (await log_.inspect_topics([*candidates])).items()
        if isinstance(description, TopicDescription)
        and (position := contents.positions.get((candidates[target], 0)))
        and position.target_id == description.info.topic_id
    }
