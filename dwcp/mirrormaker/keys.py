"""The keys that have no counterpart in DWCP: refused, or not needed and why. Pure."""

import difflib
import re
from collections.abc import Collection, Sequence
from typing import Final

from dwcp.mirrormaker.model import Flow, Scope, Setting, cut

_MIRROR: Final = r"org\.apache\.kafka\.connect\.mirror\."
# Keys that name Java classes, with those whose behaviour DWCP has.
_CLASSES: Final = {
    r"(key|value|header)\.converter": r"(.*\.)?ByteArray(Converter)?",
    r"(topic|group|config\.property)\.filter\.class": _MIRROR + r"Default\w+Filter",
    r"forwarding\.admin\.class": r"org\.apache\.kafka\.clients\.admin\.ForwardingAdmin",
    r"interceptor\.classes|security\.providers": "",
    r"(ssl|sasl)\..*\.class": (
        r"org\.apache\.kafka\.common\.security\.(?!.*JwtBearer).*"
        r"|software\.amazon\.msk\.auth\.iam\..*|io\.strimzi\.kafka\.oauth\.client\..*"
    ),
}
_READ: Final = (
    "clusters",
    "enabled",
    "bootstrap.servers",
    "security.protocol",
    "topics",
    "topics.exclude",
    "topics.blacklist",
    "groups",
    "groups.exclude",
    "groups.blacklist",
    "replication.factor",
    "replication.policy.class",
    "replication.policy.separator",
    "config.properties.exclude",
    "use.defaults.from",
    "sync.topic.acls.enabled",
    "sync.topic.configs.enabled",
    "sync.group.offsets.enabled",
    "emit.heartbeats.enabled",
    "emit.checkpoints.enabled",
    "dwcp.on.overrun",
    "dwcp.topics.without.transactions",
)
# What a flow reads from a connector, and what a cluster's connection is made of.
FLOW_KEY: Final = (
    r"(?:topics|groups|config\.properties)\.(?:exclude|blacklist)|topics|groups"
    r"|replication\.(?:factor|policy\.[\w.]+)|use\.defaults\.from|dwcp\.on\.overrun"
    r"|dwcp\.topics\.without\.transactions"
    r"|(?:sync\.topic\.(?:acls|configs)|sync\.group\.offsets|emit\.(?:heartbeats|checkpoints))"
    r"\.(?:enabled|interval\.seconds)"
)
SELECTION: Final = re.compile(r"(topics|groups)(\.exclude|\.blacklist|\w{0,9}Pattern)?$")
_CONNECTION: Final = r"bootstrap\.servers|security\.protocol|client\.(?:id|rack)|(?:ssl|sasl)\..*"
_CLIENT: Final = r"(?:(?:source|target)\.)?(?:consumer|producer|admin)\.(?:override\.)?"
CLIENT_KEY: Final = rf"(?:(?:source|target)\.cluster\.)?(?:{_CLIENT})?(?:{_CONNECTION})"
_NO_EFFECT: Final = "it has no effect here, as in MirrorMaker"
_PROMPT: Final = "DWCP follows changes within seconds"
# Each pattern matches the end of a key, from a dot on. The first match counts.
_SURPRISES: Final = {
    r"auto\.offset\.reset": (
        "ignored here, as by MirrorMaker: write SOURCE.consumer.auto.offset.reset, or "
        "consumer.auto.offset.reset in a connector"
    ),
    r"ssl\.(cipher\.suites|enabled\.protocols|protocol)": (
        "DWCP uses TLS 1.2 or 1.3, with the default ciphers of Python's ssl module"
    ),
}
_NOT_NEEDED: Final = {
    r"(offsets?|config|status)\.storage\..*|offset\.flush\..*": "positions are kept in dwcp.mirror",
    r"offset-syncs\..*|offset\.lag\.max": "offset translation needs no offset syncs",
    r"(heartbeats|checkpoints)\.topic\..*": "DWCP's own topics use state.replication_factor",
    r"heartbeats\.replication\.enabled": "heartbeats are written at the target",
    r"group\.id": (
        "it separates no deployments: all processes for one pair of clusters share one group, and "
        "each partition goes to a process whose file selects it"
    ),
    r"^(source\.cluster\.)?clusters": "a connector names its two clusters itself",
    r"tasks\.max|replicas": "start more processes to share the work",
    r"refresh\.(topics|groups)\..*|interval\.seconds": _PROMPT,
    r"exactly\.once\..*|isolation\.level|transaction\..*|enable\.idempotence|acks": (
        "DWCP copies committed records exactly once, except for dwcp.topics.without.transactions"
    ),
    r"compression\..*": "batches keep their producer's compression",
    r"errors\..*": "a record that Kafka refuses stops its partition, and status names it",
    r"metrics?\..*|metrics|metricsConfig|jmx.*": "metrics are served at /metrics",
    r"use\.incremental\.alter\.configs": "DWCP changes topic settings one by one",
    r"(consumer|producer|admin|client|fetch|socket|metadata)\..*|ms|bytes|retries|max\..*"
    r"|batch\.size|buffer\.memory|enable\.auto\.commit": "tunes Kafka's Java client",
    r"(rest|plugin|dedicated|worker|connect|connector|listeners|topic\.(creation|tracking))\..*"
    r"|listeners|name|config\.(providers|action).*|converter(\..*)?"
    r"|(transforms|predicates)\..*": "configures Kafka Connect",
    r"^spec\..*": "overridden, or it applies to no enabled flow",
}


def refuse_custom_code(scope: Scope) -> None:
    """Refuse the settings that make MirrorMaker run code of the user's choice."""
    for name in ("transforms", "predicates"):
        if scope.text(name):
            scope.refuse(name, "DWCP copies records unchanged: keep such flows in MirrorMaker")
    for names, known in _CLASSES.items():
        for name in scope.matching(names).settings:
            if (value := scope.text(name)) and not re.fullmatch(known, value):
                scope.refuse(name, f"DWCP cannot run {cut(value)}: remove it if it is not needed")


def explain_unused(setting: Setting, flows: Sequence[Flow], used_values: Collection[str]) -> None:
    """Say why nothing has read a setting."""
    name = (setting.name or setting.key)[:500]
    if re.match(rf"(?:{FLOW_KEY}|{CLIENT_KEY})\[\d", name):
        setting.refuse("write one text, with commas between the items, in place of a list")
    elif note := _note_in(_SURPRISES, name):
        setting.warn(note)
    elif re.fullmatch(r"offsets?\.storage\.topic", name) and setting.value not in used_values:
        topics = {flow.offsets_topic or "MirrorMaker's default offset topic" for flow in flows}
        setting.warn(f"ignored here: the takeover reads {', '.join(sorted(topics))}")
    elif re.fullmatch(CLIENT_KEY, name):
        setting.note = "overridden, or not used by this cluster's login"
        if setting.value not in used_values:
            _warn_of_lost_login(setting, name, flows)
    elif re.fullmatch(FLOW_KEY, name):
        is_pace = name.endswith("seconds") and name.startswith("sync")
        setting.note = _PROMPT if is_pace else "overridden, or it applies to no enabled flow"
    elif hint := _right_place(setting.key, name, flows):
        setting.warn(f"{_NO_EFFECT}: {hint}")
    elif ".authentication." in name:
        setting.warn("ignored: DWCP's login has no such option")
    elif note := _note_in(_NOT_NEEDED, name):
        setting.note = note
    else:
        _explain_unknown(setting)


def _warn_of_lost_login(setting: Setting, name: str, flows: Sequence[Flow]) -> None:
    is_of_a_client = bool(re.search(rf"(^|\.){_CLIENT}", name))
    if any(flow.key_prefix for flow in flows):
        lacks_cluster = is_of_a_client and not setting.name
    else:
        lacks_cluster = bool(re.fullmatch(_CONNECTION, name))
    if lacks_cluster:
        setting.warn(f"{_NO_EFFECT}: {_cluster_prefix(flows)}")
    elif is_of_a_client:
        setting.warn(
            "ignored: DWCP has one login for each cluster, the consumer's at the source and the "
            "producer's at the target"
        )


def _cluster_prefix(flows: Sequence[Flow]) -> str:
    if any(flow.key_prefix for flow in flows):
        return "begin it with one alias, spelt as in `clusters`"
    return "begin it with source.cluster. or target.cluster."


def _note_in(table: dict[str, str], name: str) -> str:
    notes = (note for pattern, note in table.items() if re.search(rf"(^|\.)({pattern})$", name))
    return next(notes, "")


def _right_place(key: str, name: str, flows: Sequence[Flow]) -> str:
    """Return how to write a key that DWCP knows, but not under its prefix."""
    is_other_topic = re.search(r"\.(storage|topic|creation\..*)\.replication\.factor$", f".{name}")
    if (match := re.search(rf"\.({FLOW_KEY})$", name)) and not is_other_topic:
        prefixes = [flow.key_prefix for flow in flows] or [""]
        similar = (prefix for prefix in prefixes if key.lower().startswith(prefix.lower()))
        return f"write {next(similar, prefixes[0])}{match[1]}"
    if re.search(rf"\.({_CONNECTION})$", name) and not re.search(r"listeners|converter", name):
        return _cluster_prefix(flows)
    return ""


def _explain_unknown(setting: Setting) -> None:
    if not setting.value.strip("=") and not re.fullmatch(r"[\w>-]+(\.[a-z-]+)+", setting.key):
        setting.key = "(a line without a value)"  # perhaps the rest of a broken secret
    elif not re.fullmatch(r"[\w.>\[\]-]+", setting.key):
        setting.key = "(a line without a key)"
    names = (
        setting.name.removeprefix("source.cluster."),
        setting.key.partition(".")[2],
        setting.key,
    )
    near = [match for name in names for match in difflib.get_close_matches(name, _READ, 1, 0.8)]
    setting.warn("unknown key, ignored" + (f"; did you mean {near[0]}?" if near else ""))
