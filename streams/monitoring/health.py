"""Health of a node's modules, each with its cause. Pure."""

from collections import defaultdict
from collections.abc import Iterable, Mapping
from typing import Any, Final

from connectors.supervisor import Failure

OK: Final = "ok"
DEGRADED: Final = "degraded"
FAILED: Final = "failed"
OFF: Final = "off"
STATES: Final = (OK, DEGRADED, FAILED)
REFUSED_SHARE: Final = 0.05  # of units
MEMORY_SHARE: Final = 0.85  # of the budget
SKEW_MS_MAX: Final = 1_000  # between a node and its brokers
TASKS_SHOWN: Final = 3  # for each module: without Kafka, most of them fail

Json = dict[str, Any]


def module_health(
    status: Json, enabled: Mapping[str, bool], failures: Iterable[Failure] = ()
) -> dict[str, dict[str, str]]:
    """Return the health of each module and, unless it is well, why.

    Args:
        status: The node's status, with `groups` of consensus, `placement_troubles` by graph,
            the mirror's `unwritten_topics` and `unverified_sources`, `key_troubles`,
            `name_troubles` and `kafka_trouble`.
        enabled: The modules, and whether they are on.
        failures: Of background tasks. Those of a module that is off count towards `kafka`.
    """
    kafka_troubles = [status.get("kafka_trouble"), *status.get("key_troubles", ())]
    kafka_troubles += status.get("name_troubles", ())
    causes = {
        "links": _links(
            status["links_out"],
            status.get("links_in", ()),
            status["fallbacks"],
            status.get("origins", ()),
        ),
        "encoding": _encoding(status["links_out"]),
        "state": _state(status),
        "mirror": _mirror(status),
        "consensus": _groups(status.get("groups", ()), status.get("consensus_usage", ())),
        "service_logs": (DEGRADED, _service_logs(status.get("service_logs", ()))),
        "forecast": (DEGRADED, []),
        "placement": (
            DEGRADED,
            [f"{g}: {t}" for g, t in status.get("placement_troubles", {}).items()],
        ),
        "kafka": (DEGRADED, [*filter(None, kafka_troubles)]),
        "memory": (DEGRADED, _memory(status["memory"]) if "memory" in status else []),
    }
    failing = defaultdict[str, list[str]](list)
    for module, cause in failures:
        is_shown = module in causes and enabled.get(module, True)
        failing[module if is_shown else "kafka"].append(cause)
    found = {}
    for module, (state, texts) in causes.items():
        cause = "; ".join([*texts, *_first_tasks(failing[module])])
        if not enabled.get(module, True):
            found[module] = {"health": OFF, "cause": ""}
        elif texts:
            found[module] = {"health": state, "cause": cause}
        else:
            found[module] = {"health": DEGRADED if cause else OK, "cause": cause}
    return found


def _first_tasks(causes: list[str]) -> list[str]:
    if len(causes) <= TASKS_SHOWN:
        return causes
    return [*causes[:TASKS_SHOWN], f"other failing tasks: {len(causes) - TASKS_SHOWN:,}"]


def _links(
    links: Iterable[Json],
    inbound: Iterable[Json],
    fallbacks: Mapping[str, Json],
    origins: Iterable[Json],
) -> tuple[str, list[str]]:
    """A peer is reached if one of its addresses is."""
    errors: dict[str, str] = {}
    reached = set()
    for link in links:
        if link["state"] in ("up", "path"):
            reached.add(link["peer"])
        errors[link["peer"]] = link["error"] or link["state"]
    for link in inbound:  # a peer that is too old just hangs up on us, but its own HELLO tells
        if link["state"] == "refused" and link["peer"] in errors:
            errors[link["peer"]] = link["error"]
    texts = [f"{peer}: {error}" for peer, error in errors.items() if peer not in reached]
    for peer, one in fallbacks.items():
        if one["state"] == "copying":
            texts.append(f"no link from {peer}: its Kafka is read directly")
            texts += [f"{peer}: {one['error']}"] if one["error"] else []
        elif one["state"] == "relayed":
            texts.append(f"no link from {peer}: {one['relay']} forwards its state")
        elif one["state"] == "failed":
            texts.append(f"no link from {peer}, and its Kafka cannot be read: {one['error']}")
    texts += [
        f"changes of {row['origin']} do not arrive: {row['reason']}"
        for row in origins
        if row["state"] == "down" and row["origin"] not in errors.keys() - reached
    ]
    return (DEGRADED if reached else FAILED), texts


def _service_logs(rows: Iterable[Json]) -> list[str]:
    texts = (f"{row['log']}: {text}" for row in rows for text in row["troubles"])
    return list(dict.fromkeys(texts))


def _encoding(links: Iterable[Json]) -> tuple[str, list[str]]:
    return DEGRADED, [
        f"{link['peer']} could not decode {link['rewinds']:,} of {link['units']:,} units"
        for link in links
        if link["rewinds"] > REFUSED_SHARE * max(link["units"], 100)
    ]


def _state(status: Json) -> tuple[str, list[str]]:
    ownership = status["ownership"]
    texts = [f"partition {p}: {one['message']}" for p, one in ownership["troubles"].items()]
    texts += [
        (f"state differs from that of {peer}") for peer, n in status["contradictions"].items() if n
    ]
    if trouble := status.get("registry_trouble"):
        texts.append(trouble)
    if repaired := status.get("repaired"):  # digests of busy partitions are never comparable
        texts.append(f"entities differed from a peer's (repaired: {repaired:,}): see the log")
    texts += _transactions(status.get("open_transactions", ()))
    texts += _clocks(status["clocks"]) if "clocks" in status else []
    is_working = bool(ownership["holds"])
    if not status["is_ready"] and not texts:
        texts.append("partitions are being loaded")
        is_working |= not status.get("kafka_trouble")
    texts += (status.get("merge_rules") or {}).get("troubles", ())
    texts += (status.get("merged_topic") or {}).get("troubles", ())
    for space, counts in status.get("clear_text", {}).items():
        if counts["entities"] or counts["writer"]:
            writer = f", last written by {counts['writer']}" if counts["writer"] else ""
            texts.append(
                f"clear text in the encrypted key-space {space} (entities: {counts['entities']:,}, "
                f"changes: {counts['changes']:,}{writer})"
            )
    return (DEGRADED if is_working else FAILED), texts


def _clocks(clocks: Json) -> list[str]:
    texts = [
        f"the clock of Kafka in {region} is, or was, {ahead_ms / 1_000:,.1f} s ahead of Kafka's "
        "here, so its staleness is unknown: synchronise the brokers' clocks (NTP)"
        for region, ahead_ms in clocks["regions_ahead_ms"].items()
    ]
    if abs(skew_ms := clocks["node_ahead_ms"] or 0) > SKEW_MS_MAX:
        texts.append(
            f"this node's clock is {abs(skew_ms) / 1_000:,.1f} s "
            f"{'ahead of' if skew_ms > 0 else 'behind'} Kafka's: synchronise both (NTP)"
        )
    return texts


def _transactions(rows: Iterable[Json]) -> list[str]:
    texts = []
    unchecked: dict[str, list[str]] = {}
    for row in rows:
        if row["state"] == "held_back":
            texts.append(f"partition {row['partition']}: {row['message']}")
        elif row["state"] == "unknown":
            unchecked.setdefault(row["message"], []).append(str(row["partition"]))
    return texts + [
        f"partitions that cannot be checked for open transactions ({error}): {', '.join(numbers)}"
        for error, numbers in unchecked.items()
    ]


def _memory(memory: Json) -> list[str]:
    used_bytes, budget_bytes = memory["used_bytes"], memory["budget_bytes"]
    texts = [memory["error"]] if memory["error"] else []
    if budget_bytes is not None and used_bytes >= MEMORY_SHARE * budget_bytes:
        texts.append(
            f"{used_bytes >> 20:,} of {budget_bytes >> 20:,} MiB are in use ({memory['source']}): "
            "raise it, or add nodes"
        )
    return texts


def _mirror(status: Json) -> tuple[str, list[str]]:
    unwritten, unverified = status.get("unwritten_topics", {}), status.get("unverified_sources", {})
    texts = [f"{topic} is not written: {why}" for topic, why in unwritten.items()]
    texts += [
        f"{one['from']} {one['topic']}: {one['reason'] or one['state']}"
        for one in status["copies"]
        if one["state"] in ("stopped", "down", "waiting")
    ]
    texts += [
        f"the settings for {name} have not worked yet: {why}" for name, why in unverified.items()
    ]
    return DEGRADED, texts


def _groups(groups: Iterable[Json], usages: Iterable[Json]) -> tuple[str, list[str]]:
    stopped = [
        f"{one['group']}: {one['trouble'] or 'no leader'}"
        for one in groups
        if one["trouble"] or not one["leader"]
    ]
    filling = [
        f"{usage['group']} is {100 * usage['used_chars'] // usage['limit_chars']} % full, and a "
        f"full group refuses writes and locks: delete keys, of which {space}/ takes the most room "
        "(`dwcp kv get --prefix` lists them)"
        for usage in usages
        if (space := usage["largest_key_space"]) is not None
    ]
    return (FAILED if stopped else DEGRADED), stopped + filling
