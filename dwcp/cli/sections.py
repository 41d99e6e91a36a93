"""Lists a group's commands by purpose in `--help`."""

from collections.abc import Mapping

import click


def write_sections(
    formatter: click.HelpFormatter, sections: Mapping[str, Mapping[str, str]]
) -> None:
    """Write each title with the summaries of its commands, in one column for all."""
    width = max(len(name) for summaries in sections.values() for name in summaries)
    for title, summaries in sections.items():
        with formatter.section(title):
            formatter.write_dl([(name.ljust(width), text) for name, text in summaries.items()])
