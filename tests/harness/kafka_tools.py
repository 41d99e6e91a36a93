"""Runs commands that use Kafka's own scripts, as a message or the manual gives them."""

import asyncio
import os
import shlex

from connectors.embedded.java import find_java
from connectors.embedded.launch import fetched_jars
from connectors.embedded.settings import tool_command
from tests.harness.kafka_versions import DEFAULT_KAFKA

TOOLS = {
    "kafka-reassign-partitions.sh": "reassign.ReassignPartitionsCommand",
    "kafka-configs.sh": "ConfigCommand",
}


async def run_kafka_tools(command, folder):
    """Run a shell command, which must succeed; the scripts are put into `folder`."""
    java, jars = find_java(), await fetched_jars(DEFAULT_KAFKA)
    for script, name in TOOLS.items():
        tool = shlex.join(tool_command(java, jars, name, DEFAULT_KAFKA))
        (folder / script).write_text(f'#!/bin/sh\nexec {tool} "$@"\n')
        (folder / script).chmod(0o700)
    environment = os.environ | {"PATH": f"{folder}:{os.environ['PATH']}"}
    shell = await asyncio.create_subprocess_shell(command, env=environment)
    assert await shell.wait() == 0
