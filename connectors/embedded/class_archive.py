"""Where the class data sharing archive for Kafka is, if one was built.

Most of a broker's start goes into loading and verifying classes. Java can map them from an archive
instead, which `connectors.embedded.warm_up` builds. Java ignores an archive that does not fit.
"""

import hashlib
from collections.abc import Sequence
from pathlib import Path

from connectors.embedded.host import cache_folder
from connectors.embedded.java import Java


def archive_path(java: Java, jars: Sequence[Path]) -> Path:
    """Name the archive after what Java checks: the runtime and the class path.

    Raises:
        OSError: The runtime or a jar is missing.
    """
    runtime_size = (java.executable.parents[1] / "lib" / "modules").stat().st_size
    inputs = (java.major, runtime_size, [(str(jar), jar.stat().st_mtime_ns) for jar in jars])
    return cache_folder() / f"classes-{hashlib.sha256(repr(inputs).encode()).hexdigest()[:16]}.jsa"


def archive_flags(java: Java, jars: Sequence[Path]) -> list[str]:
    """Return the Java flags that use the archive; none if there is no archive."""
    try:
        path = archive_path(java, jars)
    except OSError:
        return []
    if not path.is_file():
        return []
    # Java warns about an unusable archive on stdout, where Kafka's console consumer prints records.
    return [f"-XX:SharedArchiveFile={path}", "-Xlog:disable", "-Xlog:all=warning:stderr"]
