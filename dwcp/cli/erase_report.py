"""What `dwcp erase` prints. It says nothing that the regions have not reported."""

import math
import time
from typing import Any

from connectors.kafka.admin.topic_risks import MAX_LAG
from dwcp.cli.output import console
from schemas.partitioning import key_space_of
from schemas.wording import counted
from streams import topics

Json = dict[str, Any]


def unbounded_keys(report: Json) -> list[Json]:
    """Return the rows of keys whose topics have no known time by which Kafka compacts them."""
    rows = (*report["stored_keys"], *report["unsearched_keys"])
    # A node of 0.8.0 tells that only in words.
    return [row for row in rows if row.get("is_unbounded", MAX_LAG in row.get("no_date", ""))]


def print_erasure(report: Json, *, is_pending: bool) -> None:
    """Print an erasure's report; `is_pending` while the asked region may still have entities."""
    outcome = "to delete" if is_pending else "deleted"
    console.print(f"{report['subject']}: {report['entities']} entities {outcome}")
    _print_consensus_keys(report["regions"])
    if report["keys"] is None:
        console.print("no keys destroyed here: this node has no encryption.keys")
    else:
        console.print(f"{report['keys']} keys destroyed: this node no longer decrypts with them")
    print_remains(report)
    if report["unread"] and not report["regions"]:
        text = f"{report['unread']:,} keys need a master key that this node lacks:"
        console.print(text, style="red")
        console.print("some may belong to this subject; repeat on a node that has all master keys")
    for entity in () if is_pending else report["left"]:
        console.print(f"{entity['entity']} keeps {', '.join(entity['merged'])}:", style="red")
        console.print("erase the subject again")
    _print_confirmations(report)


def print_remains(report: Json) -> None:
    """Print what a search has found, and where it could not look."""
    for row in report["stored_keys"]:
        console.print(
            f"encryption keys still in {row['region']}: {row['topic']}, "
            f"{counted(row['records'], 'record')} that a master key opens"
        )
        _print_expiry(row)
    for row in report["unsearched_keys"]:
        console.print(f"encryption keys may remain: {_place(row)}: {row['reason']}")
    if places := dict.fromkeys(map(_place, unbounded_keys(report))):
        console.print(f"destroyed keys may stay for ever: {', '.join(places)}", style="red")
        console.print(f"limit {MAX_LAG} there: `dwcp status` gives the command")
    for row in report["readable"]:
        console.print(
            f"still readable in {row['region']}: {row['topic']} partition {row['partition']}, "
            f"{counted(row['records'], 'record')} up to offset {row['last_offset']}",
            style="red",
        )
        _print_expiry(row)
    for row in report["unsearched"]:
        console.print(f"not searched: {_place(row)}: {row['reason']}", style="red")
    if report["readable"]:
        _print_remedies(key_space_of(report["subject"]), {r["topic"] for r in report["readable"]})
    elif not report["unsearched"]:
        has_keys = report["stored_keys"] or report["unsearched_keys"]
        nothing = "nothing readable without keys" if has_keys else "nothing readable"
        console.print(f"{nothing} in state topics, or under its key in mirrored topics")


def print_id_forms(report: Json) -> None:
    """Print what the ids of a table look like, if the subject cannot be one of them."""
    if forms := report["id_forms"]:
        subject = report["subject"]
        text = f"{subject} matches no row of the table {key_space_of(subject)}, so its rows stay:"
        console.print(text, style="red")
        console.print(
            f"its ids are {' or '.join(forms)}: repeat the command with your key's values"
        )


def _place(row: Json) -> str:
    return f"{row['topic'] or 'topics'} in {row['region'] or 'all regions'}"


def _print_expiry(row: Json) -> None:
    if row["gone_by_s"] is None:
        console.print(f"  no date: {row['no_date']}")
    else:
        next_minute_s = 60 * math.ceil(row["gone_by_s"] / 60)
        date = time.strftime("%Y-%m-%d %H:%M UTC", time.gmtime(next_minute_s))
        console.print(f"  gone by about {date}, according to the topic's settings")


def _print_remedies(table: str, names: set[str]) -> None:
    if any(name.endswith(topics.MERGED) for name in names):
        console.print("dwcp.merged and its copies forget them only while they are written:")
        console.print("delete those that no longer are")
    if any(map(topics.table_of, names)):
        console.print(f"{topics.TABLES}{table} and its copies forget them while the table runs:")
        console.print("after `dwcp table remove`, add the table again or delete that topic")
    if table in names:
        console.print(f"{table} is your topic, and DWCP deletes nothing from it:")
        console.print("if it is compacted, produce a tombstone for the key")
    if any(name.endswith(topics.LOG) for name in names):
        console.print("dwcp.log forgets them when later entries exceed its retention.bytes:")
        console.print(
            "to delete them sooner, wait after the erasure until that partition of "
            "dwcp.log.snapshots has two more records and its mirrors have caught up; then run "
            "kafka-delete-records.sh with the reported offset plus one"
        )


def _print_consensus_keys(regions: list[Json]) -> None:
    for row in regions:
        keys, locks = row["consensus_keys"], row["locks"]
        if keys or locks:
            console.print(f"{keys} consensus keys and {locks} locks deleted in {row['region']}")


def _print_confirmations(report: Json) -> None:
    reasons = {row["region"]: row["reason"] for row in report["regions"]}
    if confirmed := [region for region in reasons if region not in report["waiting"]]:
        console.print(f"confirmed by {', '.join(confirmed)}")
    for region in report["waiting"]:
        reason = reasons.get(region) or "its mirror of dwcp.keys still holds the destroyed keys"
        console.print(f"{region} has not confirmed yet: {reason}", style="red")
    if report["waiting"] or not reasons:
        console.print("the request is stored: `dwcp status` warns until all regions have confirmed")
