"""A node that runs out of memory exits, and never blames a record for it."""

import json
import subprocess
import sys

import pytest

from dwcp.node.memory import memory_json, memory_problems
from schemas.errors import MalformedEventError
from schemas.registry import decode_event, event_header
from tests.harness.repository import ROOT
from tests.harness.statuses import health

pytestmark = [
    pytest.mark.skipif(sys.platform != "linux", reason="RLIMIT_DATA covers mmap only on Linux"),
    pytest.mark.timeout(180),
]

PRELUDE = """
import asyncio, contextlib, logging, resource, threading, psutil

def leave_mib(mib):
    limit = psutil.Process().memory_info().data + (mib << 20)
    resource.setrlimit(resource.RLIMIT_DATA, (limit, limit))
"""
NODE = """
from dwcp.node.logs import configure_logs
from dwcp.node.out_of_memory import guard_process, guard_tasks
from schemas.errors import BadUnitError, LogError
from transport.aio.loop import run

def allocate():
    return bytearray(1 << 30)

async def work():
    allocate()

async def wrap(kind):
    try:
        allocate()
    except MemoryError as error:
        raise kind("failed") from error

async def retry():
    try:
        allocate()
    except Exception as error:
        logging.getLogger("aiokafka").error("retrying after %s", type(error).__name__)

async def fill_silently():
    leave_mib(4)

async def main():
    async with guard_tasks():
        leave_mib(200)
        loop = asyncio.get_running_loop()
        kept = {}
        await asyncio.Event().wait()

configure_logs(as_json=True)
with guard_process(log_json=True, as_json=True):
    run(main())
"""


def python(program):
    command = [sys.executable, "-c", PRELUDE + program]
    return subprocess.run(
        command, cwd=ROOT, capture_output=True, text=True, timeout=120, check=False
    )


@pytest.mark.parametrize(
    "failure",
    [
        "allocate()",
        "asyncio.create_task(work())",
        "await asyncio.gather(wrap(LogError), return_exceptions=True)",
        "loop.call_soon(allocate)",
        "threading.Thread(target=allocate).start()",
        "await retry()",
        "await fill_silently()",
    ],
)
def test_the_process_exits_wherever_memory_runs_out(failure):
    done = python(NODE.format(failure))

    assert done.returncode == 3, done.stderr
    assert json.loads(done.stderr)["event"] == "node.out_of_memory"
    assert json.loads(done.stdout)["error"]["reason"] == "OutOfMemory"


def test_input_that_was_refused_for_its_size_does_not_end_the_process():
    refusal = "await asyncio.gather(wrap(BadUnitError), return_exceptions=True); return"
    done = python(NODE.format(refusal))

    assert (done.returncode, done.stderr) == (0, "")


@pytest.mark.parametrize(
    ("size_mib", "call"),
    [
        (40, "len(state.apply(data, position).rejected)"),  # fastavro copies the document
        (8, "check_change(change, position.time_ms)"),  # orjson, for 1e3, wants a multiple of it
        (0, "decompress(4, packed, 1_000)"),  # zstd wants its window
    ],
)
def test_a_good_record_is_not_refused_for_lack_of_memory(size_mib, call):
    done = python(f"""
import zstandard
from connectors.batches.decompression import decompress
from schemas.changes import check_change
from schemas.registry import decode_event
from streams.state.crdt.outcomes import Position
from streams.state.crdt.partition import PartitionState
from tests.harness.events import event, put

document = '{{"n": 1e3, "text": "' + "x" * {size_mib << 20} + '"}}'
data = event(put("a") | {{"document": document, "hybrid_timestamp": None}})
_, change = decode_event(data)
position = Position(change["origin_region"], 0, 1_800_000_000_000, None)
assert not PartitionState(0, 1).apply(data, position).rejected
state = PartitionState(0, 1)
wide = zstandard.ZstdCompressionParameters(window_log=26)
stream = zstandard.ZstdCompressor(compression_params=wide).compressobj()
packed = stream.compress(b"good") + stream.flush()
assert decompress(4, packed, 1_000) == b"good"
leave_mib(32)
try:
    print({call})
except MemoryError:
    print("MemoryError")
""")

    assert done.stdout[:300] == "MemoryError\n", done.stderr


def test_a_record_that_announces_a_terabyte_is_still_malformed():
    with pytest.raises(MalformedEventError):
        decode_event(event_header("StateChange") + b"\x80\x80\x80\x80\x80\x40abc")


def cgroups(root, membership, limits):
    for name, text in {"proc/self/cgroup": membership, **limits}.items():
        (root / name).parent.mkdir(parents=True, exist_ok=True)
        (root / name).write_text(f"{text}\n")
    return root


@pytest.mark.parametrize(
    ("membership", "limits", "budget_bytes"),
    [
        ("0::/", {}, None),
        ("0::/", {"memory.max": "max"}, None),
        ("0::/", {"memory.max": 1 << 40}, 1 << 40),
        ("0::/a/b", {"a/b/memory.max": 1 << 41, "a/memory.max": 1 << 40}, 1 << 40),
        ("0::/a", {"a/memory.max": "max", "a/memory.high": 1 << 40}, 1 << 40),
        ("4:memory:/a\n0::/", {"memory/a/memory.limit_in_bytes": 9223372036854771712}, None),
        ("4:memory:/docker/x\n1:cpu:/", {"memory/memory.limit_in_bytes": 1 << 40}, 1 << 40),
    ],
)
def test_the_default_budget_is_the_limit_of_the_cgroup(tmp_path, membership, limits, budget_bytes):
    limits = {f"sys/fs/cgroup/{name}": text for name, text in limits.items()}
    memory = memory_json(None, cgroups(tmp_path, membership, limits))

    assert memory["budget_bytes"] == budget_bytes
    assert health(memory_problems(memory)) == {}


def test_memory_near_the_budget_degrades_health(tmp_path):
    state, cause = health(memory_problems(memory_json(10, tmp_path)))["memory"]

    assert state == "degraded"
    assert "of 10 MiB are in use (memory.budget_mib)" in cause


def test_a_limit_that_cannot_be_read_is_not_taken_for_none(tmp_path):
    root = cgroups(tmp_path, "0::/", {"sys/fs/cgroup/memory.max": "much"})

    assert "set memory.budget_mib" in health(memory_problems(memory_json(None, root)))["memory"][1]
    assert health(memory_problems(memory_json(1 << 20, root))) == {}


def test_an_rlimit_counts_even_below_a_larger_budget():
    done = python("""
from dwcp.node.memory import memory_json
leave_mib(8)
print(memory_json(1 << 20)["source"])
""")

    assert done.stdout == "RLIMIT_DATA\n", done.stderr
