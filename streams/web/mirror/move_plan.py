"""What is left to do for a cutover, as both clusters are now."""

from collections.abc import Mapping, Sequence

from connectors.acls import Acl
from schemas.errors import LogError
from streams.mirror.cutover.clusters import Consumer
from streams.mirror.cutover.journal import hints_of
from streams.mirror.cutover.rehearsal import group_obstacles, stray_text
from streams.mirror.cutover.standby_rights import standby_groups
from streams.mirror.mirror import Mirror
from streams.mirror.model.copy_status import DOWN, PAUSED, STOPPED, Row
from streams.mirror.model.problems import Cause, without_refill
from streams.mirror.protocol.queries import Json
from streams.mirror.rights.comparison import Scope, Shortfall, Use, acl_rows, compare_rights
from streams.mirror.rights.fence import denies_everyone, plan_fence
from streams.mirror.rights.policy import Policy
from streams.mirror.rules.naming import target_name
from streams.mirror.status.readiness import risks


def risk_keys(row: Row) -> dict[str, str]:
    """Return a topic's risks by what an operator accepts: topic and cause, as offsets move on."""
    return {f"{row['topic']} {text.partition(':')[0]}": text for text in reversed(risks(row))}


class MovePlan:
    """Adds to `fields`, which begin as the cutover's record. Coroutines raise LogError."""

    def __init__(self, mirror: Mirror, record: Json) -> None:
        lists = ("fence", "grants", "transactions", "consumers", "unmoved", "problems", "notes")
        self.fields: Json = record | {name: [] for name in lists}
        self._mirror = mirror
        self._clusters = mirror.clusters
        self._source, self._region = record["from"], record["to"]
        self._topics = {*record["topics"]}
        self._accepted = {*record.get("accepted", ())}
        self._hints = hints_of(record)

    async def before_promotion(
        self, topics: Sequence[Row], groups: Sequence[Row], *, is_first: bool
    ) -> None:
        """Plan all steps, given the status of the source's topics and of all groups."""
        plan = self.fields
        for row in topics:
            if row["topic"] in self._topics:
                self._plan_topic(row)
        consumers = await self._clusters.consumers(self._source, self._topics)
        await self._plan_groups(consumers, groups)
        source, target = await self.policy(self._source), await self.policy(self._region)
        self._plan_fence(source)
        shortfall = self._shortfall(source, target, consumers)
        plan["grants"] = acl_rows(shortfall.grants)
        plan["notes"] += shortfall.doubts
        plan["problems"] += shortfall.obstacles
        if is_first and (shortfall.grants or target.fence):
            try:
                await self._clusters.changes(self._region).check()
            except LogError as error:
                plan["problems"].append(f"in {self._region}: {error}")
        plan["transactions"] = [
            f"{end['topic']}/{end['partition']} has an open transaction"
            for end in await self._mirror.inspector.partitions(self._source, plan["topics"])
            if end["last_stable_offset"] < end["high_watermark"]
        ]

    def after_promotion(self, groups: Sequence[Row]) -> None:
        """Find the groups that `dwcp mirror promote` has overtaken. The source may be lost."""
        synced = {row["group"] for row in standby_groups(groups, self._source)}
        self.fields["unmoved"] = [
            name
            for name in self.fields["groups"]
            if name in synced and self._mirror.homes.is_from(name, self._source)
        ]

    async def before_reversal(self) -> None:
        """Narrow a fence that was made when no mirror back was wanted."""
        if self._wide_fence(source := await self.policy(self._source)):
            self._plan_fence(source)

    async def shortfall(self, target: Policy) -> Shortfall:
        """Return what the applications lack here."""
        consumers = await self._clusters.consumers(self._source, self._topics)
        return self._shortfall(await self.policy(self._source), target, consumers)

    async def policy(self, region: str) -> Policy:
        """Return a cluster's ACLs; none if the operator wants them left alone."""
        if "*" in self._hints.ignore:
            return Policy(region, None, self._hints)
        return await self._clusters.policy(region, self._hints)

    def _plan_topic(self, row: Row) -> None:
        plan = self.fields
        if row["state"] in (STOPPED, PAUSED, DOWN) and row["cause"] != Cause.PROMOTED:
            plan["problems"].append(f"topic {row['topic']} is {row['state']}: {row['reason']}")
        for key, text in risk_keys(row).items():
            if key in self._accepted:
                plan["notes"].append(f"accepted: {without_refill(text)}")
            else:
                plan["problems"].append(f"{text}; to cut over anyway, add --accept-warnings")
            if plan["reverse"] and text.startswith(Cause.FOREIGN_RECORDS):
                plan["notes"].append(f"{row['topic']} may then need `dwcp mirror reverse --force`")

    async def _plan_groups(self, consumers: Mapping[str, Consumer], rows: Sequence[Row]) -> None:
        plan, source, homes = self.fields, self._source, self._mirror.homes
        here = await self._clusters.consumers(self._region, self._topics)
        for name, consumer in consumers.items():
            if homes.of(name) is None:
                plan["notes"].append(f"no rule syncs the group {name}, so it does not move")
                continue
            if homes.is_from(name, source):
                plan["unmoved"].append(name)
            elif name not in plan["moved"] and (consumer.has_members or name not in here):
                plan["problems"].append(stray_text(name, source, homes.region_of(name)))
            if consumer.has_members:
                plan["consumers"].append(f"group {name} has consumers in {source}: stop them")
        plan["groups"] = sorted({*plan["groups"], *plan["unmoved"]})
        for row in (row for row in rows if row["home"] == source):
            if (name := row["group"]) in consumers:
                plan["problems"] += group_obstacles(row, self._region)
                used = (*row["partitions"], *(row.get("internal_topics") or ()))
                if others := ", ".join(sorted({entry["topic"] for entry in used} - self._topics)):
                    plan["notes"].append(f"group {name} also uses {others}, not cut over here")
            elif row["error"] and not row["partitions"]:
                text = f"group {name} may read these topics, but does not move: {row['reason']}"
                plan["notes"].append(text)

    def _plan_fence(self, source: Policy) -> None:
        plan = self.fields
        fence = plan_fence(source, plan["topics"], plan["producers"], self._hints)
        is_narrowing = bool(self._wide_fence(source) - {*fence.acls})
        plan["fence"] = acl_rows(a for a in fence.acls if is_narrowing or a not in source.stored)
        plan["notes"] += fence.notes
        plan["problems"] += fence.obstacles
        if plan["reverse"] and any(map(denies_everyone, fence.acls)):
            plan["problems"].append(
                f"everyone may write in {self._source}, and denying that also stops the "
                "mirror back: name each producer with --producer, or add --no-reverse"
            )

    def _wide_fence(self, source: Policy) -> set[Acl]:
        return {acl for acl in source.fence if acl.name in self._topics and denies_everyone(acl)}

    def _shortfall(
        self, source: Policy, target: Policy, consumers: Mapping[str, Consumer]
    ) -> Shortfall:
        groups = frozenset(filter(self._mirror.homes.of, consumers))
        topics = {(name, name, Use.ANY) for name in self._topics}
        prefix = self._clusters.prefix_in(self._source)
        for name in {name for group in groups for name in consumers[group].topics}:
            if prefix and name.startswith(prefix):
                topics.add((name, name.removeprefix(prefix), Use.READ))
            elif rule := self._mirror.rules.rule_of(self._source, name):
                topics.add((name, target_name(rule, name), Use.READ))
        return compare_rights(source, target, Scope(frozenset(topics), groups), self._hints)
