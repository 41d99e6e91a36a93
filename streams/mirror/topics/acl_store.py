"""The target's ACLs, and the record in `dwcp.settings` of those that DWCP may revoke again."""

from collections import defaultdict
from collections.abc import Mapping, Sequence
from typing import Any, Final

from connectors.log import Log, TopicAcl
from streams.mirror.topics.plan import TopicPlan
from streams.settings_topic import load_settings, save_settings

PREFIX: Final = "acls/"  # of our keys in dwcp.settings: what we set, not an operator

AclsByTopic = Mapping[str, frozenset[TopicAcl]]


async def read_acls(log_: Log) -> tuple[AclsByTopic, AclsByTopic]:
    """Return the literal ACLs of each topic, and those that we have copied; raises LogError."""
    literal = defaultdict(set)
    for acl in await log_.topic_acls():
        if not acl.is_prefix:
            literal[acl.topic].add(acl)
    copied: dict[str, Any] = {}
    await load_settings(log_, PREFIX, copied.__setitem__)
    return (
        {topic: frozenset(acls) for topic, acls in literal.items()},
        {topic: frozenset(TopicAcl(*acl) for acl in acls or ()) for topic, acls in copied.items()},
    )


async def change_acls(log_: Log, plans: Sequence[TopicPlan]) -> None:
    """Carry out the ACL changes of some plans; raises LogError."""
    noted = {PREFIX + plan.name: plan for plan in plans if plan.copied_acls is not None}
    # Noted before they are added and after they are removed: else they might stay for ever.
    during = {key: sorted({*(p.copied_acls or ()), *p.removed_acls}) for key, p in noted.items()}
    after = {key: sorted(p.copied_acls or ()) for key, p in noted.items() if p.removed_acls}
    await save_settings(log_, during)
    await log_.change_topic_acls(
        [acl for plan in plans for acl in plan.added_acls],
        [acl for plan in plans for acl in plan.removed_acls],
    )
    await save_settings(log_, after)
