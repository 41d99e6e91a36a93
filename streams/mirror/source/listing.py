"""Which of its topics a source lists for a target's patterns. Pure."""

from collections.abc import Collection, Iterable

from streams.mirror.rules.naming import is_control_copy, is_hidden
from streams.mirror.rules.patterns import PatternIndex, is_pattern, parse
from streams.mirror.rules.rules import Rules, match_rules
from streams.topics import is_own


def wanted_topics(
    patterns: Iterable[str], existing: Iterable[str], regions: Collection[str]
) -> list[str]:
    """Return which of the source's topics are meant.

    Patterns leave out Kafka's and our own topics, and copies of other regions' topics: those come
    from where they were written.
    """
    named = {*patterns}
    wildcards = PatternIndex(parse(pattern) for pattern in named if is_pattern(pattern))
    return sorted(
        topic
        for topic in existing
        if topic in named or (wildcards.matching(topic) and not is_hidden(topic, regions))
    )


def left_out_topics(
    patterns: Collection[str], existing: Iterable[str], own_rules: Rules, regions: Iterable[str]
) -> list[str]:
    """Return the topics that patterns skip by name, although they are no mirror topics or ours."""
    wildcards = PatternIndex(parse(pattern) for pattern in patterns if is_pattern(pattern))
    hidden = ("dwcp.", *(f"{region}." for region in regions))
    matching = {
        topic
        for topic in existing
        if topic.startswith(hidden)
        and not (topic in patterns or is_own(topic) or is_control_copy(topic))
        and wildcards.matching(topic)
    }
    left_out = [topic for topic in matching if topic.startswith("dwcp.")]
    for region in regions:
        names = {
            topic.removeprefix(f"{region}.") for topic in matching if topic.startswith(f"{region}.")
        }
        rules = match_rules(own_rules.of(region), names)
        left_out += [f"{region}.{n}" for n in names if n not in rules or rules[n].same_name]
    return sorted(left_out)
