"""Marks in `dwcp.settings` for mirror topics whose names do not show their source region.

A marked topic is not served to other regions. It is marked before it is created and before its
records are requested, so one region of any ring refuses and there is no loop.
"""

from typing import Any

from connectors.log import Log
from schemas.errors import TopicMismatchError
from streams.mirror.rules import RENAMED, SAME_NAMED, Rules
from streams.mirror.topic import MirroredTopic
from streams.settings_topic import load_settings, save_setting


def needs_mark(rules: Rules, topic: MirroredTopic) -> bool:
    """Tell whether a mirror topic needs a mark and has none."""
    source = topic.rule.source
    if topic.rule.rename:
        return rules.renamed.get(topic.target_name) != (source, topic.name)
    return topic.rule.same_name and f"{source}/{topic.name}" not in rules.same_named


async def save_mark(log_: Log, rules: Rules, topic: MirroredTopic) -> None:
    """Mark a mirror topic for all nodes of the region; raises LogError."""
    origin = (topic.rule.source, topic.name)
    if topic.rule.rename:
        await save_setting(log_, RENAMED + topic.target_name, origin)
        rules.note_renamed(topic.target_name, origin)
    else:
        await save_setting(log_, SAME_NAMED + "/".join(origin), value=True)
        rules.same_named.add("/".join(origin))


async def load_marks(log_: Log, rules: Rules) -> None:
    """Read the marks that other nodes have set by now; raises LogError."""

    def on_setting(key: str, value: Any) -> None:
        if key.startswith(SAME_NAMED):
            rules.same_named.add(key.removeprefix(SAME_NAMED))
        elif key.startswith(RENAMED):
            rules.note_renamed(key.removeprefix(RENAMED), value)

    await load_settings(log_, "", on_setting)


def check_name(rules: Rules, topic: MirroredTopic) -> None:
    """Raise TopicMismatchError if a mirror topic belongs to another topic, or closes a loop."""
    name, origin = topic.target_name, (topic.rule.source, topic.name)
    if (owner := rules.renamed_from(name)) and owner != origin:
        raise TopicMismatchError(
            f"{name} is the mirror topic of {owner[1]} from {owner[0]}: choose another with --as"
        )
    # A source that is read without its nodes does not hide its own mirror topics.
    if topic.rule.rename and not topic.rule.pattern.is_name:
        prefix = topic.rule.rename[:-1]
        head, _, rest = topic.name.rpartition(prefix)
        ours = prefix + rest
        is_prefixed = head.endswith((".", "_", "-")) or prefix in head
        if is_prefixed and ours in rules.renamed:
            raise TopicMismatchError(
                f"{topic.name} looks like a copy of this region's mirror topic {ours}, which "
                "would be a loop: exclude it, or add it by name"
            )
