"""Apache Kafka, through aiokafka."""

import importlib
from typing import Any


def __getattr__(name: str) -> Any:
    """Resolve the deprecated `connectors.kafka.KafkaLog`; lazily, as aiokafka is slow to import."""
    if name == "KafkaLog":
        return importlib.import_module("connectors.kafka.log").KafkaLog
    raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
