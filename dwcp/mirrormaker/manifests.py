"""Finds MirrorMaker's resources and files in a Kubernetes manifest or kubectl's list. Pure."""

import re
from collections.abc import Iterator
from typing import Any, Final

from dwcp.mirrormaker.connect import CLASS, Connector
from dwcp.mirrormaker.key_lines import Key, json_with_lines, yaml_with_lines
from dwcp.mirrormaker.model import Scope

_MIRRORMAKER_FILE: Final = re.compile(
    r"^[ \t]*clusters[ \t]*[=:][ \t]*\S|connector\.class[\"\s=:]++[\w.]*Mirror", re.MULTILINE
)
_OFFSETS_TOPIC: Final = "connect-cluster-offsets"  # Strimzi's default for Kafka Connect


def resources(text: str, kind: str) -> Iterator[dict[str, Any]]:
    """Yield the resources of one kind; raises TextError."""
    line_count = 0
    for part in re.split(r"^---(?=\s)", text, flags=re.MULTILINE):
        if kind in part:
            parse = json_with_lines if re.match(r'\s*\{\s*"', part) else yaml_with_lines
            document = parse("\n" * line_count + part)
            items = document.get("items") if isinstance(document, dict) else None
            for item in items if isinstance(items, list) else [document]:
                if isinstance(item, dict) and item.get("kind") == kind:
                    yield item
        line_count += part.count("\n")


def embedded_files(config_map: dict[str, Any]) -> Iterator[tuple[Key, str]]:
    """Yield name and text of MirrorMaker's files; a ConfigMap often has others, as for Log4j."""
    files = config_map.get("data")
    for name, text in files.items() if isinstance(files, dict) else ():
        if isinstance(text, str) and _MIRRORMAKER_FILE.search(text) and not name.endswith(".sh"):
            yield name, text.replace("\r\n", "\n")


def strimzi_connector(resource: Scope) -> Connector:
    """Return the connector of a flattened `KafkaConnector`."""
    names = {"spec.class": CLASS, "spec.tasksMax": "tasks.max"}
    settings = resource.under("spec.config.") | resource.renamed(names)
    for name, setting in settings.settings.items():
        setting.name = name
    others = resource.without(r"spec\.(config\..*|class|tasksMax|state|pause)")
    for key, setting in others.settings.items():
        if re.fullmatch(r"spec\.(version|autoRestart|listOffsets|alterOffsets)(\..*)?", key):
            setting.note = "configures Strimzi's deployment"
        else:  # Kubernetes drops it, so a misplaced `topics` would select every topic
            setting.refuse("Strimzi has no such key here: a connector's keys belong in spec.config")
    state = resource.choice("spec.state", "running", "paused", "stopped")
    if "spec.state" not in resource and resource.flag("spec.pause", default=False):
        state = "paused"
    return Connector(settings, state, _OFFSETS_TOPIC)
