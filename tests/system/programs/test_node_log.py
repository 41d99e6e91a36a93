"""However an error reaches a node's log, the value that it quotes does not."""

import asyncio
import subprocess
import sys

import pytest

from dwcp.mirrormaker import runner
from schemas.errors import DwcpError, InvalidChangeError

MARK = "Ann-4711"
# Each way logs one line with `way-N`, under the logging of a node. The last one ends the process.
CARELESS_NODE = """
import asyncio, logging, sys, threading
import structlog
from dwcp.node.logs import configure_logs, hiding_background_errors
from schemas.errors import InvalidChangeError, LogError

configure_logs(as_json=sys.argv[1] == "json")
log, mark = structlog.get_logger(), sys.argv[2]
refused = InvalidChangeError(mark, mark, "the remedy")
log.warning("way-0", error=str(refused))
log.warning("way-1", text=f"partition 3: {refused}")
log.warning("way-2", error=repr(refused))
log.warning("way-3", error=refused)
logging.getLogger("faust").error("way-4 crashed reason=%r", KeyError(mark))
try:
    int(mark)
except ValueError as error:
    log.warning("way-5", error=str(error))
    log.exception("way-6")
    logging.getLogger("aiohttp.server").exception(f"way-7 {error!r}")
    wrapped = LogError(f"way-9: {error}")
    wrapped.__cause__ = error

async def fail_in_callback():
    asyncio.get_running_loop().call_soon(float, mark)
    await asyncio.sleep(0)

class Finalized:
    def __del__(self):
        int(mark)

asyncio.run(fail_in_callback())
logging.getLogger("asyncio").error("socket.accept() out of system resource")
with hiding_background_errors():
    thread = threading.Thread(target=int, args=[mark], name="way-10")
    thread.start()
    thread.join()
    Finalized()
log.error("way-8", exc_info=ExceptionGroup("tasks", [refused, KeyError(mark)]))
raise wrapped
"""


@pytest.mark.parametrize("form", ["json", "text"])
def test_a_careless_log_call_shows_no_value(form):
    command = [sys.executable, "-c", CARELESS_NODE, form, MARK]
    logged = subprocess.run(command, capture_output=True, text=True, check=False).stderr

    assert MARK not in logged
    assert [number for number in range(11) if f"way-{number}" not in logged] == []
    assert "partition 3: a value was refused: the remedy" in logged
    assert "Exception in callback float" in logged
    assert "socket.accept() out of system resource" in logged
    assert "in __del__" in logged
    assert logged.endswith("LogError: way-9: ValueError\n")


async def test_the_last_line_of_mirror_run_shows_no_value(monkeypatch):
    class FailingNode:
        def __init__(self, config):
            pass

        async def run(self, _stop):
            raise InvalidChangeError("key", MARK, "the remedy")

    monkeypatch.setattr(runner, "RegionNode", FailingNode)

    with pytest.raises(DwcpError) as raised:
        await runner.run_nodes({"backup": None}, asyncio.Event())

    assert str(raised.value) == "target backup: a value was refused: the remedy"
