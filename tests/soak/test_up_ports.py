"""`dwcp up` when another program takes a port between its choice and its use."""

import contextlib
import json
import re
import socket

import pytest

from connectors.embedded.process import GuardedProcess
from connectors.embedded.settings import PROPERTIES_NAME
from dwcp import local
from dwcp.client.http import get_json
from dwcp.demo.cluster import ClusterSettings


@pytest.mark.timeout(400)
async def test_it_starts_on_other_ports_after_losing_kafkas_and_the_nodes(tmp_path, monkeypatch):
    start_process, taken = GuardedProcess.start, {}

    async def take_port_and_start(command, **options):
        if "kafka.Kafka" in command and "kafka" not in taken:
            text = (options["cwd"] / PROPERTIES_NAME).read_text()
            take("kafka", int(re.search(r"advertised.listeners.*?:(\d+)", text)[1]))
        elif "start" in command and "web" not in taken:
            take("web", json.loads((options["cwd"] / "region.yaml").read_text())["web"]["port"])
        return await start_process(command, **options)

    def take(name, port):
        taken[name] = stack.enter_context(socket.create_server(("127.0.0.1", port)))

    monkeypatch.setattr(GuardedProcess, "start", take_port_and_start)
    with contextlib.ExitStack() as stack:
        cluster = await local.start_cluster(ClusterSettings(["east"], tmp_path))
        try:
            assert [*taken] == ["kafka", "web"]
            assert (await get_json(cluster.urls["east"], "/status"))["is_ready"]
        finally:
            await cluster.stop()
