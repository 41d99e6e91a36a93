"""The subcommands of `dwcp mirror`, which `commands` puts together."""
