"""A broker's folder: what lies where in it, its lock, and the last words in its logs.

::

    <root>/lock                held by the broker's process as long as it lives
    <root>/log/                Kafka's data; appears by a rename, once formatted
    <root>/log/kafka-version   which Kafka formatted the data; DWCP 0.5.0 and earlier wrote none
    <root>/logs/server.log     Kafka's warnings and errors, rotated
    <root>/logs/console.log    what Java itself says; new at each start
    <root>/broker.properties, log4j2.properties

Kafka cannot be downgraded. Whoever raises a cluster's features under the newer Kafka has to delete
`kafka-version`, so that the folder opens with that one.
"""

import os
import re
import shutil
from dataclasses import dataclass
from pathlib import Path
from typing import Final, Self

from connectors.embedded.host import port_in_use
from connectors.embedded.jars import EMBEDDED_VERSIONS, KAFKA_VERSION, UNRECORDED_VERSION
from connectors.embedded.locks import is_locked
from connectors.embedded.settings import DATA_NAME, LOG_SETTINGS_NAME, PROPERTIES_NAME
from connectors.private_files import FOLDER_MODE, make_private_folder
from schemas.errors import BrokerStartError, DiskSpaceError, KafkaServerError, PortInUseError

VERSION_NAME: Final = "kafka-version"
_VERSION_BYTES_MAX: Final = 64
_LAST_LINES: Final = 12
_LINE_CHARS_MAX: Final = 240
_TAIL_BYTES: Final = 16_384
_STACK_FRAME: Final = re.compile(r"\s+(at |\.\.\. \d+ more)")
_BIND_FAILED: Final = re.compile(r"failed to bind to \S+:(\d+)")


@dataclass(frozen=True, slots=True)
class BrokerFolder:
    """The folder of one broker."""

    root: Path
    """Absolute path, without links."""

    @classmethod
    def at(cls, path: Path) -> Self:
        """Name a broker's folder by one of the paths that lead to it."""
        return cls(path.resolve())

    @property
    def lock_path(self) -> Path:
        """File whose lock says that a broker lives here."""
        return self.root / "lock"

    @property
    def data_path(self) -> Path:
        """Kafka's data."""
        return self.root / DATA_NAME

    @property
    def formatting_path(self) -> Path:
        """Kafka's data while it is being formatted."""
        return self.root / f"{DATA_NAME}.formatting"

    @property
    def console_path(self) -> Path:
        """What Java writes to its standard output and error."""
        return self.root / "logs" / "console.log"

    @property
    def server_log_path(self) -> Path:
        """Kafka's own log."""
        return self.root / "logs" / "server.log"

    @property
    def is_in_use(self) -> bool:
        """Whether a broker, or one who is about to start it, holds the folder.

        Raises:
            KafkaServerError: We may not look.
        """
        try:
            return is_locked(self.lock_path)
        except OSError as error:
            raise KafkaServerError(f"cannot look into {self.root}: {error}") from error

    @property
    def is_formatted(self) -> bool:
        """Whether the data folder is one of a cluster."""
        return self.data_path.is_dir()

    def cluster_id(self) -> str:
        """Read the id of the cluster that the data belong to; empty if nothing says it."""
        try:
            text = (self.data_path / "meta.properties").read_text("latin-1")
        except FileNotFoundError:
            return ""
        found = re.search(r"^cluster\.id=(\S+)", text, re.MULTILINE)
        return found[1] if found else ""

    def kafka_version(self, new_version: str | None = None) -> str:
        """Return the version of Kafka to run in this folder.

        The record also holds after an earlier DWCP ran a newer Kafka here: a broker keeps to the
        formats of the cluster's `metadata.version`, which only an operator raises.

        Args:
            new_version: The version for a folder without data; `KAFKA_VERSION` if not given.

        Raises:
            BrokerStartError: The record cannot be read, or names no embedded version.
        """
        path = self.data_path / VERSION_NAME
        try:
            if not self.is_formatted:
                return new_version or KAFKA_VERSION
            with path.open("rb") as file:
                recorded = file.read(_VERSION_BYTES_MAX).decode(errors="replace").strip()
        except FileNotFoundError:
            return UNRECORDED_VERSION
        except OSError as error:
            raise BrokerStartError(f"cannot read {path}: {error}") from error
        if recorded not in EMBEDDED_VERSIONS:
            raise BrokerStartError(
                f"{path} says {recorded!r}, but this DWCP runs only Kafka "
                f"{' and '.join(EMBEDDED_VERSIONS)}: use the DWCP that made the folder; if the "
                f"file is damaged, delete it to open the data with Kafka {UNRECORDED_VERSION}"
            )
        return recorded

    def finish_formatting(self, version: str) -> None:
        """Move newly formatted data into place, together with the record of their version."""
        with (self.formatting_path / VERSION_NAME).open("w", encoding="ascii") as file:
            file.write(f"{version}\n")
            file.flush()
            os.fsync(file.fileno())  # else a power cut could leave data with an empty record
        make_private_folder(self.formatting_path)
        self.formatting_path.rename(self.data_path)

    def make(self) -> None:
        """Make what is missing of the folder, for this user's eyes only.

        Raises:
            BrokerStartError: A start would overwrite a file of another program.
        """
        self._require_ours()
        self.root.mkdir(FOLDER_MODE, parents=True, exist_ok=True)
        self.console_path.parent.mkdir(exist_ok=True)
        (self.root / LOG_SETTINGS_NAME).touch()
        if (self.data_path / VERSION_NAME).exists():  # `root` may be the user's, and open to all
            make_private_folder(self.data_path)

    def _require_ours(self) -> None:
        properties = self.root / PROPERTIES_NAME
        if self.lock_path.is_file() or f"log.dirs={DATA_NAME}" in _tail(properties, 0):
            return
        for path in (properties, self.root / LOG_SETTINGS_NAME, self.console_path):
            if path.exists() and path.stat().st_size:
                raise BrokerStartError(
                    f"{path} is not DWCP's, and would be overwritten: choose another folder"
                )

    def write_settings(self, properties: str, log_settings: str) -> None:
        """Write what the broker is to read at its start."""
        (self.root / PROPERTIES_NAME).write_text(properties, "latin-1")
        (self.root / LOG_SETTINGS_NAME).write_text(log_settings, "ascii")

    def drop_unfinished(self) -> None:
        """Remove what a formatting that was killed has left."""
        shutil.rmtree(self.formatting_path, ignore_errors=True)

    def log_size_bytes(self) -> int:
        """Return how far Kafka's log goes now: what follows is about the next start."""
        try:
            return self.server_log_path.stat().st_size
        except FileNotFoundError:
            return 0

    def last_words(self, since_bytes: int) -> str:
        """Return the last lines of the console and of Kafka's log, one below the other.

        Args:
            since_bytes: Where in Kafka's log to begin; ignored if it was rotated since.
        """
        return "\n".join(line[:_LINE_CHARS_MAX] for line in self._lines(since_bytes)[-_LAST_LINES:])

    def _lines(self, since_bytes: int) -> list[str]:
        start = since_bytes if since_bytes <= self.log_size_bytes() else 0
        lines = _tail(self.console_path, 0) + _tail(self.server_log_path, start)
        return [line for line in lines if not _STACK_FRAME.match(line)]

    def explain(self, what: str, since_bytes: int) -> KafkaServerError:
        """Say why a broker did not start, from its last words.

        Args:
            what: What was seen from outside, such as `ended with exit code 1`.
            since_bytes: As for `last_words`.
        """
        text = "\n".join(self._lines(since_bytes))
        if bound := _BIND_FAILED.search(text):
            return port_in_use(int(bound[1]))
        if "BindException: Address already in use" in text:  # the log does not always name the port
            return PortInUseError(
                f"another program took a port of the broker in {self.root} during its start: "
                "start it again"
            )
        if "No space left on device" in text:
            return DiskSpaceError(f"the disk under {self.root} is full: make room and start again")
        words = self.last_words(since_bytes)
        return BrokerStartError(f"the broker in {self.root} {what}; its log ends with:\n{words}")


def _tail(path: Path, start: int) -> list[str]:
    try:
        with path.open("rb") as file:
            end = file.seek(0, 2)
            file.seek(max(start, end - _TAIL_BYTES))
            return file.read(_TAIL_BYTES).decode(errors="replace").splitlines()
    except FileNotFoundError:
        return []
