"""`dwcp log`: the consensus logs that services replicate."""

import click

from dwcp.cli.log.listing import list_logs
from dwcp.cli.log.promoting import promote
from dwcp.cli.log.reading import read


@click.group(
    commands=[list_logs, read, promote],
    epilog="""\b
Examples:
  dwcp log list
  dwcp log read scheduler --from-index 100
  dwcp log promote scheduler --to us-east
  dwcp log promote --all --from eu-west --to us-east --dry-run
""",
)
def log() -> None:
    """List, read and promote service logs, such as Raft's."""
