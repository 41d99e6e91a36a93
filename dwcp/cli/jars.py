"""Kafka's jars with a progress bar, for every command that starts a broker."""

from collections.abc import Iterable
from pathlib import Path

from rich.progress import Progress

from connectors.embedded.folder import BrokerFolder
from connectors.embedded.jars import KAFKA_VERSION, ensure_jars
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
