"""Spells ACLs as commands of Kafka's own tool."""

from collections.abc import Mapping
from typing import Any

from dwcp.cli.literal import shell_command


def acl_command(row: Mapping[str, Any]) -> str:
    """Return the command that adds one of `acl_rows`; $KAFKA stands for the connection options."""
    permission = "allow" if row["is_allowed"] else "deny"
    words = ["--add", f"--{permission}-principal", row["principal"]]
    if row["host"] != "*":
        words += [f"--{permission}-host", row["host"]]
    for operation in row["operations"]:
        words += ["--operation", operation.title().replace("_", "")]
    words += filter(None, (f"--{row['resource']}", row["name"]))
    if row["is_prefix"]:
        words += ["--resource-pattern-type", "prefixed"]
    return f"kafka-acls.sh $KAFKA {shell_command(*words)}"
