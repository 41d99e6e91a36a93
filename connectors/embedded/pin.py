"""Pin the jars of `KAFKA_VERSION`: `python -m connectors.embedded.pin`, after changing a version.

Other lists are made by `python -m connectors.embedded.pin FILE GROUP:ARTIFACT:VERSION...`.

Mind the exclamation marks: without them jgo treats each coordinate as a bill of materials too,
and log4j's own then brings kafka-clients 3.9.1 under a 4.1.1 broker. With them the list is the
one that Maven itself resolves.
"""

import hashlib
import sys
import tempfile
from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any, Final

from connectors.embedded.jars import KAFKA_VERSION, pins_path

# log4j is the version that Kafka's own POM asks for; its slf4j binding is not in the POM.
_WANTED: Final = (
    f"org.apache.kafka:kafka_2.13:{KAFKA_VERSION}!",
    "org.apache.logging.log4j:log4j-slf4j-impl:2.24.3!",
)
# Command-line tools, without Kafka Connect and its web server, which their POM asks for.
_ALONE: Final[Sequence[str]] = (f"org.apache.kafka:kafka-tools:{KAFKA_VERSION}",)
_HEAD: Final = """\
# Jars of Apache Kafka and a log back end: coordinates, bytes, SHA-256.
# Made by `python -m connectors.embedded.pin`; change versions there.
"""
_OTHER_HEAD: Final = """\
# Jars, each with what it needs: coordinates, bytes, SHA-256. Made by
# python -m connectors.embedded.pin {}
"""


def main() -> None:
    """Write the list of `KAFKA_VERSION`, or the one that the command line names."""
    if len(sys.argv) == 1:
        path, head, wanted = pins_path(KAFKA_VERSION), _HEAD, list(_WANTED)
        alone = _ALONE
    else:
        path, head = Path(sys.argv[1]), _OTHER_HEAD.format(" ".join(sys.argv[1:]))
        wanted, alone = [f"{coordinates}!" for coordinates in sys.argv[2:]], ()
    path.write_text(head + "".join(_resolved(wanted, alone)), "ascii")


def _resolved(wanted: Sequence[str], alone: Sequence[str]) -> list[str]:
    """Resolve, fetch and hash all jars, `alone` without what they need; return a line for each."""
    from jgo.maven import MavenContext  # noqa: PLC0415 - as in jars.py

    def pin(artifact: Any) -> str:
        content = Path(artifact.resolve()).read_bytes()
        coordinates = f"{artifact.groupId}:{artifact.artifactId}:{artifact.version}"
        return f"{coordinates} {len(content)} {hashlib.sha256(content).hexdigest()}\n"

    with tempfile.TemporaryDirectory() as folder:
        context = MavenContext(repo_cache=Path(folder), timeout=30)
        asked = [context.create_dependency(one) for one in wanted]
        inputs, others = context.resolver.resolve(asked)
        found = [each.artifact for each in [*inputs, *others]]
        for group, artifact, version in (one.split(":") for one in alone):
            found.append(context.project(group, artifact).at_version(version).artifact())
        with ThreadPoolExecutor(4) as pool:
            return sorted(pool.map(pin, found))


if __name__ == "__main__":
    main()
