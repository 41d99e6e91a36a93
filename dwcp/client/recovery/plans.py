"""Puts the parts of a failover, or of a failback, together."""

from collections.abc import Sequence
from pathlib import Path
from typing import NamedTuple

from dwcp.client.recovery.command import PartMove, Recovery
from dwcp.client.recovery.groups import GroupsFailback, GroupsFailover
from dwcp.client.recovery.keys import KeyChoice, KeysFailback, KeysFailover
from dwcp.client.recovery.logs import LogsFailback, LogsFailover
from dwcp.client.recovery.record import Record, RegionNode
from dwcp.client.recovery.report import Outcome
from dwcp.client.recovery.topics import TopicsFailback, TopicsFailover, mirrored_topics
from schemas.errors import ConfigError
from streams.federation.failovers import PartName


async def plan_failover(
    survivor: RegionNode, lost: str, choices: Sequence[KeyChoice], *, is_dry_run: bool
) -> Recovery:
    """Return the planned command.

    Raises:
        ConfigError: The regions are probably misnamed. Success would have the operator go on.
        NodeError: The survivor does not answer.
    """
    record = await Record.read(survivor, lost, "--url")
    federation, mirror = await survivor.get("/federation"), await survivor.mirror_rules()
    regions = {row["region"] for row in (*federation["peers"], *federation["regions"])}
    known = {*regions, *mirror["sources"], *(rule["from"] for rule in mirror["rules"])}
    if lost not in known - {survivor.region}:
        names = ", ".join(sorted(known - {survivor.region})) or "there is none"
        raise ConfigError("--from", lost, f"name a region that {survivor.region} knows: {names}")
    links = (link for row in federation["peers"] if row["region"] == lost for link in row["links"])
    is_answering = any(link["state"] == "up" for link in links)
    moves: dict[PartName, PartMove] = {
        PartName.TOPICS: TopicsFailover(record),
        PartName.GROUPS: GroupsFailover(record, is_dry_run=is_dry_run),
        PartName.KEYS: KeysFailover(record, choices, is_answering=is_answering),
        PartName.LOGS: LogsFailover(record),
    }
    recovery = Recovery(lost, survivor.region, moves)
    await recovery.plan(is_concurrent=True)
    is_empty = all(move.report.outcome is Outcome.NOTHING for move in moves.values())
    if is_empty and await mirrored_topics(survivor, survivor.region, lost):
        remedy = f"topics are mirrored only from {survivor.region} to it: swap --from and --to"
        raise ConfigError("--from", lost, remedy)
    if recovery.is_due and is_answering:
        recovery.warnings.append(
            f"{lost} still answers. To move without loss, use `dwcp mirror cutover` instead"
        )
    return recovery


class FailbackOptions(NamedTuple):
    """What the operator has said of all parts but the topics; `folder` takes what is stranded."""

    choices: Sequence[KeyChoice] = ()
    brought: Sequence[str] = ()
    folder: Path | None = None
    wait_s: float = 300.0

    def file(self, name: str) -> Path | None:
        """Return where to save something, if anywhere."""
        return None if self.folder is None else self.folder / name


async def read_failover(survivor: RegionNode, home: RegionNode) -> Record:
    """Return the record that a failback follows; raises ConfigError or NodeError."""
    record = await Record.read(survivor, home.region, "--source-url")
    opposite = await Record.read(home, survivor.region, "--url")
    if not record.stored.parts:
        remedy = "after single commands, come back with `dwcp mirror cutover`"
        if opposite.stored.is_open:
            remedy = "swap --from and --to"
        text = f"it has recorded no `dwcp failover` from {home.region}: {remedy}"
        raise ConfigError("--from", survivor.region, text)
    # The later one has taken some of this one's parts, and would take their leaving for deletes.
    is_later = opposite.stored.began_ms > record.stored.began_ms
    if is_later and opposite.stored.is_open and record.stored.is_open:
        command = f"dwcp failback --from {home.region} --to {survivor.region}"
        text = f"{home.region} has taken over from it since: run `{command}` first"
        raise ConfigError("--from", survivor.region, text)
    return record


async def plan_failback(
    record: Record, home: RegionNode, topics: TopicsFailback, options: FailbackOptions
) -> Recovery:
    """Return the planned command, once all that is stranded is saved; raises ConfigError."""
    wait_s = options.wait_s
    moves: dict[PartName, PartMove] = {
        PartName.TOPICS: topics,
        PartName.GROUPS: GroupsFailback(record, home, lambda: topics.groups, wait_s),
        PartName.KEYS: KeysFailback(
            record,
            home,
            options.choices,
            brought=options.brought,
            file=options.file("stranded-keys.jsonl"),
            wait_s=wait_s,
        ),
        PartName.LOGS: LogsFailback(record, home, options.file("stranded-entries.jsonl"), wait_s),
    }
    recovery = Recovery(record.survivor.region, home.region, moves)
    await recovery.plan(is_concurrent=False)
    return recovery
