"""The versions of Kafka that tests run, and their jars."""

import os
import subprocess
import sys
from pathlib import Path
from unittest.mock import patch

from connectors.embedded.host import cache_folder
from connectors.embedded.jars import EMBEDDED_VERSIONS, KAFKA_VERSION, ensure_jars, read_pins

OLD_KAFKA = "2.8.2"
"""The version that CI runs besides the embedded one; a lock file beside this one pins its jars."""
LOSES_MARKERS = "4.4.0"
"""An embedded version with KAFKA-20734: a partition without a leader gets no transaction marker."""
CHOSEN_KAFKA = os.environ.get("DWCP_TEST_KAFKA")
"""The version that `make test-kafka` gives to all brokers that ask for none."""
DEFAULT_KAFKA = CHOSEN_KAFKA if CHOSEN_KAFKA in EMBEDDED_VERSIONS else KAFKA_VERSION
"""The version that the data of those brokers record."""
_LOG_BACK_END = "org.apache.logging.log4j:log4j-slf4j-impl:2.24.3"
_ZOOKEEPER = "org.apache.zookeeper:zookeeper:3.5.9"


def as_numbers(version):
    return tuple(map(int, version.split(".")))


def is_before(version):
    """Tell whether `make test-kafka` has chosen an older version."""
    return bool(CHOSEN_KAFKA) and as_numbers(CHOSEN_KAFKA) < as_numbers(version)


HAS_ZOOKEEPER = is_before("3.6")


def use_chosen_kafka():
    """Let this process start `CHOSEN_KAFKA` in new data folders."""

    def chosen_jars(*, version, **options):
        return jars_of(CHOSEN_KAFKA if version == DEFAULT_KAFKA else version, **options)

    patch("connectors.embedded.folder.KAFKA_VERSION", DEFAULT_KAFKA).start()
    patch("connectors.embedded.launch.ensure_jars", chosen_jars).start()


def jars_of(version, **options):
    """Return a version's jars, fetched on first use; `options` are those of `ensure_jars`."""
    if version in EMBEDDED_VERSIONS:
        return ensure_jars(version=version, **options)
    name = f"kafka-{version}"
    if not (lock := Path(__file__).with_name(f"{name}.lock")).exists():
        lock = cache_folder() / f"{name}.jars"
    if not lock.exists():
        lock.parent.mkdir(parents=True, exist_ok=True)
        wanted = [f"org.apache.kafka:kafka_2.13:{version}", _LOG_BACK_END]
        if as_numbers(version) < (2, 4):  # whose ZooKeeper 3.4 resolves no address on our Java
            wanted[:1] = [f"org.apache.kafka:kafka_2.12:{version}", _ZOOKEEPER]
        subprocess.run([sys.executable, "-m", "connectors.embedded.pin", lock, *wanted], check=True)
    pins = read_pins(lock.read_text("ascii"))
    return ensure_jars(cache_folder() / f"test-{name}", pins=pins, **options)
