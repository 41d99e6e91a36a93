"""The `dwcp` command: one module per command, imported only when it is called."""
# ruff: noqa: E402

import difflib
import importlib
import json
import os
import signal
import sys
from collections.abc import Sequence
from typing import Any, Final

import click

from dwcp_packages import PACKAGES, require_packages

require_packages("schemas")

import dwcp
from dwcp.cli.sections import write_sections
from schemas.errors import DwcpError

_SECTIONS: Final = {
    "Everyday commands": {  # they fit on the first screen
        "up": "Start linked regions on this machine, to try DWCP.",
        "down": "Stop the regions that `dwcp up` started.",
        "status": "Show the health of nodes and links.",
        "mirror": "Mirror topics, fail consumer groups over, replace MirrorMaker.",
        "state": "Read, change, watch or dump shared state.",
        "table": "Share a keyed topic as a table between regions.",
        "kv": "Get, put, delete, dump and load linearizable keys; list locks.",
        "lock": "Run a command while holding a lock.",
        "log": "List, read and promote service logs, such as Raft's.",
        "move": "Move disk images and running guests to another region.",
        "failover": "Move a lost region's topics, groups, keys and logs.",
        "failback": "Bring home what a failover has moved.",
        "start": "Run a region's node.",
        "config": "Show, check, compare or import configuration files.",
    },
    "Try and load": {
        "demo": "Run three regions under load and check that they converge.",
        "kafka": "Run the embedded broker and Kafka's tools; print ACLs.",
        "produce": "Write entity documents (JSONL) into a region.",
    },
    "Regions and links": {
        "federation": "Add and remove regions, and share resources.",
        "link": "Show links and limit their rate.",
        "hde": "Create and list compression baselines.",
        "quota": "Set Kafka's produce and fetch quotas.",
    },
    "Diagnose and recover": {
        "deadletter": "List, replay and discard records that could not be applied.",
        "topics": "Recover from truncated or recreated internal topics.",
        "support": "Write a diagnostics bundle without secrets.",
    },
    "Plan and move work": {
        "place": "Place a task graph so that few bytes cross the WAN.",
        "balance": "Compare the regions' load, and move tasks.",
        "moves": "List and cancel the moves of a region.",
        "forecast": "Train and backtest bandwidth forecasts.",
    },
    "Security": {
        "certs": "Issue, renew and show link certificates.",
        "keys": "Create and rotate master encryption keys.",
        "erase": "Erase a subject's entities and keys in all regions.",
        "audit": "Show and verify the audit log.",
    },
    "Shell": {
        "context": "Save a node's URL under a name.",
        "completion": "Print the shell completion script.",
    },
}
_COMMANDS: Final = sorted(name for section in _SECTIONS.values() for name in section)
# What people type from habit, and the commands that may do that. Spelling would suggest others.
_SYNONYMS: Final = {
    ("list", "ls", "query", "scan"): ("list", "dump", "status", "show"),
    ("show", "read", "describe"): ("get", "show", "status", "list"),
    ("set", "write", "create"): ("put", "set", "add"),
    ("delete", "del", "rm"): ("delete", "remove"),
    ("export", "backup"): ("dump",),
    ("stop",): ("down", "pause", "cancel"),
}
_LIKENESS_MIN: Final = 0.65  # two swapped letters of three pass, but not `list` for `insert`


class _Lazy(click.Group):
    """Knows the commands by name and imports the one that is called."""

    def main(
        self,
        args: Sequence[str] | None = None,
        prog_name: str | None = None,
        complete_var: str | None = None,
        standalone_mode: bool = True,  # noqa: FBT001, FBT002 - click's signature
        **extra: Any,
    ) -> Any:
        """Run; a wrong use is one JSON object too, where `--json` was asked for."""
        if standalone_mode:
            _end_on_sigterm_as_pid_1()
        as_json = "--json" in (sys.argv if args is None else args)
        try:
            done = super().main(args, prog_name, complete_var, standalone_mode=False, **extra)
            return sys.exit(done) if standalone_mode else done
        except click.ClickException as error:
            if not standalone_mode:
                raise
            if isinstance(error, click.UsageError):
                error.message += _suggestion(error)
            if as_json:
                reason = type(error).__name__
                text = {"error": {"reason": reason, "message": error.format_message()}}
                click.echo(json.dumps(text))
            from dwcp.cli.literal import visible_lines  # noqa: PLC0415 - `dwcp --help` stays fast

            error.message = visible_lines(error.message)
            error.show()
            sys.exit(error.exit_code)
        except DwcpError as error:  # from resolving options, before the command itself runs
            from dwcp.cli.output import fail  # noqa: PLC0415

            fail(error, as_json=as_json)
        except ImportError as error:  # few commands need all packages
            _name_hiding_module(error)
            raise
        except click.Abort:
            if not standalone_mode:
                raise
            sys.exit(130)  # Ctrl-C, as shells say it

    def list_commands(self, ctx: click.Context) -> list[str]:
        """Return the names."""
        del ctx
        return list(_COMMANDS)

    def get_command(self, ctx: click.Context, cmd_name: str) -> click.Command | None:
        """Import the command."""
        if cmd_name not in _COMMANDS:
            return super().get_command(ctx, cmd_name)
        path = "mirror.commands" if cmd_name == "mirror" else cmd_name
        module = importlib.import_module(f"dwcp.cli.{path}")
        command: click.Command = getattr(module, cmd_name)
        _name_variables(command, f"DWCP_{cmd_name}")
        for subcommand in getattr(command, "commands", {}).values():
            # Click wraps a summary that it is given, but cuts one that it derives.
            subcommand.short_help = subcommand.get_short_help_str(limit=sys.maxsize)
        return command

    def format_options(self, ctx: click.Context, formatter: click.HelpFormatter) -> None:
        """Write the commands before the options."""
        self.format_commands(ctx, formatter)
        click.Command.format_options(self, ctx, formatter)

    def format_commands(self, ctx: click.Context, formatter: click.HelpFormatter) -> None:
        """Write the overview without importing anything."""
        del ctx
        write_sections(formatter, _SECTIONS)


def _name_hiding_module(error: ImportError) -> None:
    """Raise an error that names the user's module, if an import has failed because of one."""
    package = (error.name or "").partition(".")[0]
    if package in PACKAGES:
        require_packages(package)


def _end_on_sigterm_as_pid_1() -> None:
    """Linux discards the signals of a container's first process unless it has a handler.

    This one ends it like any other process, until a command installs its own.
    """
    if os.getpid() == 1:
        signal.signal(signal.SIGTERM, lambda number, _: os._exit(128 + number))


def _name_variables(command: click.Command, prefix: str) -> None:
    """Give each option an environment variable; --help shows those that commands share."""
    if isinstance(command, click.Group):
        for name, one in command.commands.items():
            _name_variables(one, f"{prefix}_{name}")
    for option in command.params:
        if isinstance(option, click.Option):
            name = f"{prefix}_{max(option.opts, key=len).lstrip('-')}"
            variable = name.replace("-", "_").upper()
            option.envvar = option.envvar or variable
            option.show_envvar = option.envvar != variable


def _suggestion(error: click.UsageError) -> str:
    """Return the command that was probably meant."""
    group = error.ctx and error.ctx.command
    if error.ctx is None or not isinstance(group, click.Group):
        return ""
    typed = error.message.removeprefix("No such command ").strip("'.")
    names = group.list_commands(error.ctx)
    synonyms = next((meant for words, meant in _SYNONYMS.items() if typed in words), None)
    if synonyms is None:
        near = difflib.get_close_matches(typed, names, 1, _LIKENESS_MIN)
    else:
        near = [name for name in synonyms if name in names]
    return f" Did you mean {near[0]!r}?" if near else ""


@click.group(
    cls=_Lazy,
    epilog="""\b
To replace MirrorMaker 2, with its own file:
  dwcp mirror doctor mm2.properties   # check the file and the clusters
  dwcp mirror run mm2.properties      # continue where MirrorMaker stopped

Commands find their node by --region, --url or DWCP_URL; else by `dwcp context`; else among those
that `dwcp up` or `dwcp mirror run` started.

Every option has an environment variable, such as DWCP_START_CONFIG for `start --config`. An
option's help names any that differs from this pattern.""",
    help="Cross-region replication for Kafka. See also `dwcp COMMAND --help`.",
    context_settings={"help_option_names": ["-h", "--help"]},
)
@click.version_option(dwcp.__version__)
def main() -> None:
    """Run the `dwcp` command."""
