"""Jars with a progress bar, for every command that starts a broker or a Schema Registry."""

import contextlib
from collections.abc import Iterable
from pathlib import Path

from rich.progress import Progress

from connectors.embedded.folder import BrokerFolder
from connectors.embedded.jars import KAFKA_VERSION, ensure_jars
from connectors.embedded.registry_jars import ARCHIVE, REGISTRY_VERSION, ensure_registry
from dwcp.cli.output import progress_console


def fetch_jars_for(data_dirs: Iterable[Path]) -> None:
    """Fetch the versions of Kafka that the brokers of these folders need."""
    for version in sorted({BrokerFolder.at(path).kafka_version() for path in data_dirs}):
        fetch_jars(version)


def fetch_jars(version: str = KAFKA_VERSION) -> list[Path]:
    """Return Kafka's jars; fetch what is missing, with a bar on stderr."""
    with Progress(console=progress_console, transient=True) as progress:
        task = progress.add_task("fetching Kafka", total=None, visible=False)

        def show(done_count: int, total_count: int | None, what: str) -> None:
            progress.update(
                task,
                completed=done_count,
                total=total_count,
                visible=True,
                description=f"fetching Kafka {version}: {what}",
            )

        return ensure_jars(version=version, on_progress=show)


def fetch_registry() -> None:
    """Fetch the embedded Schema Registry if it is missing, with a line and a bar on stderr."""
    title = f"fetching Apicurio Registry {REGISTRY_VERSION} ({ARCHIVE.size_bytes / 1e6:.0f} MB)"
    with contextlib.ExitStack() as stack:
        progress = Progress(console=progress_console, transient=True)
        task = progress.add_task("", total=ARCHIVE.size_bytes)

        def show(done_bytes: int, _total_bytes: int | None, what: str) -> None:
            if not progress.live.is_started:
                progress_console.print(title)  # a log shows no bar
                stack.enter_context(progress)
            progress.update(task, completed=done_bytes, description=what)

        ensure_registry(show)
