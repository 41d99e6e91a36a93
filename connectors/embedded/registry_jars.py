"""Apicurio Registry's jars in the user's cache: pinned, verified, whole or not there.

Maven has them as one archive, which is fetched as Kafka's jars are, unpacked and then dropped.
"""

import json
import shutil
import tarfile
import tempfile
from collections.abc import Callable
from pathlib import Path
from typing import Final

from connectors.embedded.host import cache_folder, require_room
from connectors.embedded.jars import (
    LOCK_TIMEOUT_S,
    MARKER_NAME,
    Jar,
    Progress,
    fetch_verified,
    jgo_fetch,
    stopped_download,
)
from connectors.embedded.locks import locked
from schemas.errors import JarDownloadError

REGISTRY_VERSION: Final = "2.3.1.Final"
ARCHIVE: Final = Jar(
    f"io.apicurio:apicurio-registry-app:{REGISTRY_VERSION}",
    101_222_783,
    "be3a1b4358cf0e4a1b11a8a4dca04ea9c25f575fb70a9fc93d3f2df0f8fbbfd8",
    classifier="all",
    packaging="tar.gz",
)
RUNNER_NAME: Final = f"apicurio-registry-app-{REGISTRY_VERSION}-runner.jar"
_NEEDED_BYTES: Final = 256 << 20  # the archive and its content


def ensure_registry(
    on_progress: Progress = lambda *_: None, should_stop: Callable[[], bool] = lambda: False
) -> Path:
    """Return the jar that runs the registry; blocks while it is fetched, also by another process.

    Args:
        on_progress: Called as bytes come in, never if all is there.
        should_stop: Asked as often; True ends a download with `JarDownloadError`.

    Raises:
        JarDownloadError: It could not be fetched or verified, or the cache not be written.
        DiskSpaceError: There is no room for it.
    """

    def report(done_bytes: int, what: str = ARCHIVE.file_name) -> None:
        if should_stop():
            raise stopped_download()
        on_progress(done_bytes, ARCHIVE.size_bytes, what)

    def wait() -> None:
        report(0, "another process is fetching it")

    folder = cache_folder() / f"apicurio-{REGISTRY_VERSION}"
    if _is_complete(folder):
        return folder / RUNNER_NAME
    try:
        folder.parent.mkdir(parents=True, exist_ok=True)
        with locked(folder.parent / f"{folder.name}.lock", LOCK_TIMEOUT_S, wait):
            if not _is_complete(folder):
                _complete(folder, report)
    except TimeoutError as error:
        raise JarDownloadError(f"another process is still downloading: {error}") from error
    except OSError as error:
        raise JarDownloadError(
            f"cannot write the registry's jars to {folder}: {error}; choose another XDG_CACHE_HOME"
        ) from error
    return folder / RUNNER_NAME


def _is_complete(folder: Path) -> bool:
    try:
        sizes = json.loads((folder / MARKER_NAME).read_bytes())
        return RUNNER_NAME in sizes and all(
            (folder / name).stat().st_size == size for name, size in sizes.items()
        )
    except (OSError, ValueError, TypeError, AttributeError):
        return False


def _complete(folder: Path, report: Callable[[int], None]) -> None:
    for leftover in folder.parent.glob(f"{folder.name}.partial-*"):
        shutil.rmtree(leftover, ignore_errors=True)
    require_room(folder, _NEEDED_BYTES)
    report(0)
    with tempfile.TemporaryDirectory(prefix=f"{folder.name}.partial-", dir=folder.parent) as name:
        staging = Path(name)
        archive = fetch_verified(ARCHIVE, staging, jgo_fetch(report))
        _unpack(archive, staging / folder.name)
        shutil.rmtree(folder, ignore_errors=True)
        (staging / folder.name).replace(folder)


def _unpack(archive: Path, folder: Path) -> None:
    """Copy the files, without their owners and modes. The pinned hash vouches for their names."""
    sizes = {}
    with tarfile.open(archive, "r|gz") as packed:
        for member in packed:
            if (content := packed.extractfile(member)) is not None:
                path = folder / member.name
                path.parent.mkdir(parents=True, exist_ok=True)
                sizes[member.name] = path.write_bytes(content.read())
    (folder / MARKER_NAME).write_text(json.dumps(sizes))
