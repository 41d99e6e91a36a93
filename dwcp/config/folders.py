"""Refuses relative folders for what a node keeps: a start elsewhere would silently lack it."""

import json
from collections.abc import Iterator
from pathlib import Path
from typing import Any

from schemas.errors import ConfigError


def folder_problems(config: Any) -> Iterator[ConfigError]:
    """Yield an error for each folder of a `RegionConfig` that holds data and is relative."""
    if config.consensus.enabled and config.consensus.local.listen is not None:
        yield from _relative("data_dir", config.data_dir, "the keys of consensus.local")
    elif config.kafka.bootstrap is None:
        content = "the node's own Kafka, since kafka.bootstrap names none"
        yield from _relative("data_dir", config.data_dir, content)
    if config.move.folder is not None:
        yield from _relative("move.folder", config.move.folder, "the notes of unfinished moves")


def _relative(field: str, folder: Path, content: str) -> Iterator[ConfigError]:
    if folder.is_absolute():
        return
    present = json.dumps(str(folder.absolute()), ensure_ascii=False)  # also valid in YAML
    remedy = (
        f"it holds {content}, and a start in another directory would find it empty: "
        f"give an absolute path. For a node that is started in this directory, that is {present}"
    )
    yield ConfigError(field, str(folder), remedy)
