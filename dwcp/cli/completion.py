"""`dwcp completion`: let the shell complete commands and options."""

import click
from click.shell_completion import get_completion_class


@click.command(
    epilog="""\b
Examples:
  dwcp completion bash >> ~/.bashrc
  dwcp completion fish > ~/.config/fish/completions/dwcp.fish
"""
)
@click.argument("shell", type=click.Choice(["bash", "zsh", "fish"]))
@click.pass_context
def completion(ctx: click.Context, shell: str) -> None:
    """Print the completion script for SHELL."""
    kind = get_completion_class(shell)
    assert kind is not None, "click knows these shells"
    click.echo(kind(ctx.find_root().command, {}, "dwcp", "_DWCP_COMPLETE").source())
