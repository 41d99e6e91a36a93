"""How every command speaks: results on stdout, progress and errors on stderr.

With `--json` the only result is one JSON object; what people read then goes to stderr.
"""

import contextlib
import functools
import io
import os
import sys
from collections.abc import Callable, Iterator, Mapping
from enum import IntEnum
from pathlib import Path
from typing import Any, Final, NoReturn, ParamSpec, TypeVar

import click

from dwcp.cli.literal import LiteralConsole, json_text, safe_json, styled
from schemas.errors import ConfigError, DwcpError

P = ParamSpec("P")
R = TypeVar("R")


class ExitCode(IntEnum):
    """How a command ends. Click itself exits with `DONE` and `WRONG_USE`."""

    DONE = 0
    """The command succeeded."""
    FAILED = 1
    """A check failed. The command's `--help` says which."""
    WRONG_USE = 2
    """The command line is wrong."""
    ERROR = 3
    """An error occurred, such as an invalid file or an unreachable cluster."""
    INTERRUPTED = 130
    """The command was ended by Ctrl-C."""


FAILED: Final = ExitCode.FAILED.value
ERROR: Final = ExitCode.ERROR.value
_BLOCK_CHARACTERS: Final = 1 << 16

console = LiteralConsole()  # results
progress_console = LiteralConsole(stderr=True)  # progress and errors


def emit_json(value: Mapping[str, Any]) -> None:
    """Write the one JSON object of a command, as the last line of stdout."""
    click.echo(json_text(value))


@contextlib.contextmanager
def json_lines() -> Iterator[Callable[[str], None]]:
    """Give a function that prints a line of a list, in blocks: `click.echo` flushes each time."""
    block = io.StringIO()

    def flush() -> None:
        text = block.getvalue()
        block.seek(0)
        block.truncate()
        click.echo(safe_json(text), nl=False)

    def add(line: str) -> None:
        block.write(f"{line}\n")
        if block.tell() >= _BLOCK_CHARACTERS:
            flush()

    try:
        yield add
    finally:
        flush()


def fail(error: DwcpError, *, as_json: bool) -> NoReturn:
    """Report an error and exit."""
    if as_json:
        emit_json({"error": {"reason": error.reason, "message": str(error)}})
    progress_console.print(styled(f"{error.reason}:", "bold red"), str(error))
    sys.exit(ERROR)


def protect_inputs(option: str, output: Path | None, *inputs: str | Path | None) -> None:
    """Raise `ConfigError` if writing a file would replace one that the command reads."""
    if output is None or not output.is_file():
        return
    if any(path and Path(path).is_file() and output.samefile(path) for path in inputs):
        raise ConfigError(option, str(output), "this is the input; give another file")


def report_silent(silent: list[str]) -> None:
    """Name the nodes that did not answer, if there are any, and exit."""
    for text in silent:
        console.print(text, style="bold red")
    if silent:
        sys.exit(FAILED)


def reports_errors(command: Callable[P, R]) -> Callable[P, R]:
    """Turn errors of ours into a message and an exit code; for functions with `as_json`."""

    @functools.wraps(command)
    def wrapped(*args: P.args, **kwargs: P.kwargs) -> R:
        json_ = bool(kwargs.get("as_json"))
        console.stderr = json_
        try:
            return command(*args, **kwargs)
        except DwcpError as error:
            fail(error, as_json=json_)
        except BrokenPipeError:  # who read our output has had enough, as `head`
            os.dup2(os.open(os.devnull, os.O_WRONLY), sys.stdout.fileno())
            sys.exit(FAILED)
        except OSError as error:  # a path that cannot be read or written
            fail(ConfigError("path", error.filename, error.strerror or str(error)), as_json=json_)
        except Exception as error:  # a bug of ours: its trace for people, one object for machines
            if json_:
                emit_json({"error": {"reason": type(error).__name__, "message": str(error)}})
            raise
        finally:
            console.stderr = False

    return wrapped


check_option = click.option(
    "--check", is_flag=True, help="Exit with 1 if something needs attention or is unknown."
)


def json_option(command: Callable[P, R]) -> Callable[P, R]:
    """Add --json, and report errors; see `reports_errors`."""
    text = "Print the result as one JSON object."
    return click.option("--json", "as_json", is_flag=True, help=text)(reports_errors(command))
