"""The ACLs and consumer groups of our cluster, and of those that it mirrors from."""

from collections.abc import Collection, Mapping, Sequence
from functools import partial
from typing import NamedTuple

from connectors.acls import Acl, Authorizer, Resource
from connectors.log import GroupCommits, Log, TopicPartition
from schemas.access_errors import KafkaAccessError
from schemas.errors import InvalidChangeError, LogError, LogUnavailableError
from streams.links.io.queries import Json
from streams.mirror.inspection.inspector import Inspector
from streams.mirror.model.readiness_rows import AclRow
from streams.mirror.protocol import query_kinds
from streams.mirror.rights.changes import AclChanges
from streams.mirror.rights.comparison import acl_rows, acl_text
from streams.mirror.rights.ledger import Ledger
from streams.mirror.rights.policy import Hints, Policy
from streams.mirror.rights.receipts import PREFIX
from streams.mirror.settings import MirrorSettings
from streams.mirror.topics.change_log import ChangeLog
from streams.mirror.topics.plan import Change
from streams.topics import MIRROR


class Consumer(NamedTuple):
    """A group in one cluster, with all its topics, and its offsets in those that were asked for."""

    has_members: bool
    topics: Sequence[str]
    offsets: Mapping[TopicPartition, int] = {}


class Clusters:
    """Asks a cluster itself, or else a node of its region. Coroutines raise `LogError`.

    Attributes:
        logs: Those that this node logs in to, by region. Only they can be changed from here.
        prefixes: See `prefix_in`; only where that is not our region's name.
    """

    def __init__(
        self, log_: Log, inspector: Inspector, settings: MirrorSettings, ledger: Ledger
    ) -> None:
        self.region = inspector.region
        self.logs = {self.region: log_}
        self.prefixes: dict[str, str] = {}
        self.ledger = ledger
        self._has_strimzi = settings.has_strimzi
        self._inspector = inspector
        self._change_log = ChangeLog(log_, self.region, settings.node)
        inspector.queries.handlers |= {
            query_kinds.AUTHORIZER: self._answer_authorizer,
            query_kinds.CONSUMERS: self._answer_consumers,
        }

    async def authorizer(self, region: str) -> Authorizer | None:
        """See `Log.authorizer`."""
        if region in self.logs:
            return await self.logs[region].authorizer()
        reply = await self._inspector.queries.ask(region, query_kinds.AUTHORIZER, {})
        if "acls" not in reply:
            return None
        acls = [Acl(Resource(resource), *fields) for resource, *fields in reply["acls"]]
        return Authorizer(acls, reply["is_open"], reply["principal"], reply["uses_iam"])

    async def policy(self, region: str, hints: Hints) -> Policy:
        """Return a cluster's present policy; errors name the region."""
        try:
            return Policy(
                region, await self.authorizer(region), hints, has_strimzi=self._has_strimzi
            )
        except LogError as error:
            raise LogUnavailableError(f"the ACLs of {region} are unknown: {error}") from error

    async def consumers(
        self, region: str, topics: Collection[str], skipped: Collection[str] = ()
    ) -> dict[str, Consumer]:
        """Return the groups that have committed offsets in these topics, except `skipped`."""
        if region not in self.logs:
            query = {"topics": [*topics], "skipped": [*skipped]}
            reply = await self._inspector.queries.ask(region, query_kinds.CONSUMERS, query)
            rows = reply["offsets"]
            return {
                name: Consumer(has_members, names, {(t, p): at for t, p, at in rows[name]})
                for name, (has_members, names) in reply["groups"].items()
            }
        async with self.logs[region].consumer_groups() as kafka:
            listed = {n: group for n, group in (await kafka.listed()).items() if n not in skipped}
            shared = {name for name, group in listed.items() if group.is_share_group}
            commits = await kafka.commits_of(listed.keys() - shared)
            used = await kafka.share_topics_of(shared)
        wanted, offsets = {*topics}, {}
        for group, result in commits.items():
            if isinstance(result, GroupCommits):
                used[group] = (*(topic for topic, _ in result.commits),)
                offsets[group] = {
                    tp: c.offset for tp, c in result.commits.items() if tp[0] in wanted
                }
            elif not isinstance(result, KafkaAccessError):
                raise result
        return {
            group: Consumer(listed[group].has_members, sorted({*names}), offsets.get(group, {}))
            for group, names in sorted(used.items())
            if isinstance(names, tuple) and not wanted.isdisjoint(names)
        }

    def prefix_in(self, region: str) -> str:
        """Return what the names of our topics' mirror topics begin with in another region."""
        return self.prefixes.get(region, f"{self.region}.")

    def changes(self, region: str) -> AclChanges:
        """Return the audited way to change a cluster's ACLs; raises InvalidChangeError."""
        if region not in self.logs:
            remedy = f"this node is in {self.region}: name one of {region} with --source-url"
            raise InvalidChangeError("region", region, remedy)
        return AclChanges(region, self.logs[region], partial(self._audit, region), self.ledger)

    def is_visible(self, acl: Acl, peer: str) -> bool:
        """Tell whether a region may know of an ACL: not if it may not know of the topic."""
        return (
            acl.resource != Resource.TOPIC
            or acl.is_prefix
            or acl.name in ("*", MIRROR)
            or not self._inspector.refusal(acl.name.removeprefix(PREFIX), peer)
        )

    async def _audit(self, region: str, added: Sequence[Acl], removed: Sequence[Acl]) -> None:
        def text(row: AclRow) -> str:
            return f"{acl_text(row)} in {region}"

        await self._change_log.announce(
            [Change(row["name"], "acl", None, text(row)) for row in acl_rows(added)]
            + [Change(row["name"], "acl", text(row), None) for row in acl_rows(removed)]
        )

    async def _answer_authorizer(self, peer: str, _: Json) -> Json:
        if (authorizer := await self.authorizer(self.region)) is None:
            return {}
        visible = [acl for acl in authorizer.acls if self.is_visible(acl, peer)]
        return authorizer._replace(acls=visible)._asdict()

    async def _answer_consumers(self, _peer: str, query: Json) -> Json:
        groups = await self.consumers(self.region, query["topics"], {*query["skipped"]})
        return {
            "groups": {name: (group.has_members, group.topics) for name, group in groups.items()},
            "offsets": {
                name: [(*tp, offset) for tp, offset in group.offsets.items()]
                for name, group in groups.items()
            },
        }
