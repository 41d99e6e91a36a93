"""Commands of the first release: hidden from `--help`, and run by their replacements."""

import copy
import pkgutil
from typing import Final

import click

# By group and name: the command that runs instead, and what to type from now on.
_ALIASES: Final = {
    ("main", "region"): ("dwcp.cli.start:start", "dwcp start"),
    ("hde", "bench"): ("benchmarks.hde.__main__:main", "python -m benchmarks.hde"),
    ("hde", "stream"): (
        "benchmarks.hde.__main__:stream",
        "python -m benchmarks.hde --stream NAME --out FILE",
    ),
    ("link", "bench"): ("benchmarks.link.__main__:main", "python -m benchmarks.link"),
}


class GroupWithAliases(click.Group):
    """A group that also resolves its deprecated commands, importing them only when called."""

    def get_command(self, ctx: click.Context, cmd_name: str) -> click.Command | None:
        """Return a command or an alias; click warns on stderr when an alias runs."""
        alias = _ALIASES.get((self.name or "", cmd_name))
        if alias is None:
            return super().get_command(ctx, cmd_name)
        target, replacement = alias
        command: click.Command = copy.copy(pkgutil.resolve_name(target))
        command.name = cmd_name
        command.deprecated = f"Use `{replacement}`."
        return command
