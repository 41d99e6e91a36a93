"""The target's ACLs, and the record in `dwcp.settings` of those that DWCP may revoke again."""

from collections import defaultdict
from collections.abc import Mapping, Sequence
from typing import Final

from connectors.log import Log, TopicAcl
from streams.mirror.topics.plan import TopicPlan
from streams.settings_keys import SettingPrefix
from streams.settings_topic import SettingsView, save_settings

PREFIX: Final = SettingPrefix.ACLS

AclsByTopic = Mapping[str, frozenset[TopicAcl]]


class AclStore:
    """For one cluster. Its coroutines raise LogError."""

    def __init__(self, log_: Log, view: SettingsView) -> None:
        self._log = log_
        self._view = view
        self._copied = view.table(PREFIX)

    async def read(self) -> tuple[AclsByTopic, AclsByTopic]:
        """Return the literal ACLs of each topic, and those that we have copied."""
        literal = defaultdict(set)
        for acl in await self._log.topic_acls():
            if not acl.is_prefix:
                literal[acl.topic].add(acl)
        await self._view.catch_up()
        copied = self._copied.items()
        return (
            {topic: frozenset(acls) for topic, acls in literal.items()},
            {topic: frozenset(TopicAcl(*acl) for acl in acls or ()) for topic, acls in copied},
        )

    async def change(self, plans: Sequence[TopicPlan]) -> None:
        """Carry out the ACL changes of some plans."""
        noted = {PREFIX + plan.name: plan for plan in plans if plan.copied_acls is not None}
        # Noted before they are added and after they are removed: else they might stay for ever.
        during = {k: sorted({*(p.copied_acls or ()), *p.removed_acls}) for k, p in noted.items()}
        after = {k: sorted(p.copied_acls or ()) for k, p in noted.items() if p.removed_acls}
        await save_settings(self._log, during)
        await self._log.change_topic_acls(
            [acl for plan in plans for acl in plan.added_acls],
            [acl for plan in plans for acl in plan.removed_acls],
        )
        await save_settings(self._log, after)
