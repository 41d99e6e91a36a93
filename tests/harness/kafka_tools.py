"""Runs commands that use Kafka's own scripts, as a message or the manual gives them."""

import asyncio
import os
import shlex
import subprocess
import sys
from pathlib import Path

from connectors.embedded.java import find_java
from connectors.embedded.launch import fetched_jars
from connectors.embedded.settings import tool_command
from tests.harness.kafka_versions import DEFAULT_KAFKA

TOOLS = {
    "kafka-reassign-partitions.sh": "reassign.ReassignPartitionsCommand",
    "kafka-configs.sh": "ConfigCommand",
    "kafka-acls.sh": "AclCommand",
    "kafka-topics.sh": "TopicCommand",
    "kafka-consumer-groups.sh": "consumer.group.ConsumerGroupCommand",
    "kafka-delete-records.sh": "DeleteRecordsCommand",
}


async def run_kafka_tools(command, folder, **variables):
    """Run a shell command in `folder`, where the scripts are put, and return what it prints.

    All of its lines must succeed.
    """
    java, jars = find_java(), await fetched_jars(DEFAULT_KAFKA)
    for script, name in TOOLS.items():
        tool = shlex.join(tool_command(java, jars, name, DEFAULT_KAFKA))
        (folder / script).write_text(f'#!/bin/sh\nexec {tool} "$@"\n')
        (folder / script).chmod(0o700)
    path = f"{folder}:{Path(sys.executable).parent}:{os.environ['PATH']}"
    shell = await asyncio.create_subprocess_exec(
        *("/bin/bash", "-e", "-o", "pipefail", "-c", command),
        cwd=folder,
        env=os.environ | variables | {"PATH": path},
        stdout=subprocess.PIPE,
    )
    output, _ = await shell.communicate()
    assert shell.returncode == 0, output.decode()
    return output.decode()
