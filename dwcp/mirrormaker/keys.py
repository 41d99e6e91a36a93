"""The keys that have no counterpart in DWCP: refused, or not needed and why. Pure."""

import difflib
import re
from typing import Final

from dwcp.mirrormaker.model import Scope, Setting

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
    "sync.topic.acls.enabled",
    "sync.topic.configs.enabled",
    "sync.group.offsets.enabled",
    "emit.heartbeats.enabled",
    "emit.checkpoints.enabled",
)
# Each pattern matches the end of a key, from a dot on. The first match counts.
_SURPRISES: Final = {
    r"auto\.offset\.reset": (
        "ignored here, as by MirrorMaker: write SOURCE.consumer.auto.offset.reset, or "
        "consumer.auto.offset.reset in a connector"
    ),
    r"ssl\.(cipher\.suites|enabled\.protocols|protocol)": (
        "DWCP uses TLS 1.2 or 1.3, with the default ciphers of Python's ssl module"
    ),
    r"client\.rack": "DWCP fetches from partition leaders",
}
_NOT_NEEDED: Final = {
    r"(offsets?|config|status)\.storage\..*|offset\.flush\..*": "positions are kept in dwcp.mirror",
    r"offset-syncs\..*|offset\.lag\.max": "offset translation needs no offset syncs",
    r"(heartbeats|checkpoints)\.topic\..*": "DWCP's own topics use state.replication_factor",
    r"heartbeats\.replication\.enabled": "heartbeats are written at the target",
    r"tasks\.max|tasksMax|replicas": "start more processes to share the work",
    r"refresh\.(topics|groups)\..*|interval\.seconds": "DWCP follows changes within seconds",
    r"exactly\.once\..*|isolation\.level|transaction\..*|enable\.idempotence|acks": (
        "DWCP always copies committed records exactly once"
    ),
    r"compression\..*": "batches keep their producer's compression",
    r"errors\..*": "a record that Kafka refuses stops its partition, and status names it",
    r"metrics?\..*|metrics|metricsConfig\..*|jmx.*": "metrics are served at /metrics",
    r"use\.(incremental\.alter\.configs|defaults\.from)": "DWCP syncs topic settings its own way",
    r"(ssl|sasl)\..*": "overridden, or not used by this cluster's login",
    "|".join(map(re.escape, _READ[2:])) + r"|replication\.policy\..*": (
        "overridden, or it applies to no enabled flow"
    ),
    r"(consumer|producer|admin|client|fetch|socket|metadata)\..*|ms|bytes|retries|max\..*"
    r"|batch\.size|buffer\.memory|enable\.auto\.commit": "tunes Kafka's Java client",
    r"(rest|plugin|dedicated|worker|connect|connector|listeners|topic\.(creation|tracking))\..*"
    r"|listeners|group\.id|name|config\.(providers|action).*|converter(\..*)?"
    r"|(transforms|predicates)\..*": "configures Kafka Connect",
    r"^spec\.(?!.*\.config\.).*": "configures Strimzi's deployment",
}


def refuse_custom_code(scope: Scope) -> None:
    """Refuse the settings that make MirrorMaker run code of the user's choice."""
    for name in ("transforms", "predicates"):
        if scope.text(name):
            scope.refuse(name, "DWCP copies records unchanged: keep such flows in MirrorMaker")
    for names, known in _CLASSES.items():
        for name in scope.matching(names).settings:
            if (value := scope.text(name)) and not re.fullmatch(known, value):
                scope.refuse(name, f"DWCP cannot run {value[:200]}: remove it if it is not needed")


def explain_unused(setting: Setting) -> None:
    """Say why nothing has read a setting."""
    for table in (_SURPRISES, _NOT_NEEDED):
        for pattern, note in table.items():
            if re.search(rf"(^|\.)({pattern})$", setting.key[:500]):
                setting.note, setting.is_warning = note, table is _SURPRISES
                return
    if not setting.value.strip("=") and not re.fullmatch(r"[\w>-]+(\.[a-z-]+)+", setting.key):
        setting.key = "(a line without a value)"  # perhaps the rest of a broken secret
    elif not re.fullmatch(r"[\w.>\[\]-]+", setting.key):
        setting.key = "(a line without a key)"
    names = (setting.key.partition(".")[2], setting.key)
    near = [match for name in names for match in difflib.get_close_matches(name, _READ, 1, 0.8)]
    setting.note = "unknown key, ignored" + (f"; did you mean {near[0]}?" if near else "")
    setting.is_warning = True
