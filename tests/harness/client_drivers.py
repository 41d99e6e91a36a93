"""The same calls through the commands, the Python client and the Go client."""

import asyncio
import contextlib
import json
import os
import sys

from click.testing import CliRunner
from dwcp_client import Client, DwcpError

from dwcp.cli import main


class CallFailedError(Exception):
    def __init__(self, message, *, is_outcome_unknown):
        super().__init__(message)
        self.is_outcome_unknown = is_outcome_unknown


class PythonDriver:
    """The other drivers have the same calls. `retry_s` bounds the retries of entities' writes."""

    def __init__(self, url):
        self.url, self.retry_s = url, 60

    async def put(self, name, value, *, if_absent=False):
        async with self._client() as client:
            return await client.put(name, value, if_absent=if_absent)

    async def increment(self, name):
        async with self._client() as client:
            return await client.add(name, {"/n": 1})

    async def get(self, name, token=""):
        async with self._client() as client:
            return (await client.get(name, token=token or None)).document

    async def query(self, name, where):
        async with self._client() as client:
            return [entity.entity async for entity in client.query(name, where=where)]

    async def watch(self, name, where):
        async with (
            self._client() as client,
            contextlib.aclosing(client.watch(name, where=where, start="start")) as entities,
        ):
            async for entity in entities:
                yield entity.entity, entity.document

    async def swap(self, name, expected, value):
        async with self._client() as client:
            return (await client.keys.put(name, value, expected=expected)).version

    async def scan(self, name):
        async with self._client() as client:
            return [(key, *found) async for key, found in client.keys.scan(name)]

    @contextlib.asynccontextmanager
    async def lock(self, name):
        async with self._client() as client, client.keys.lock(name, ttl_s=3_600) as lock:
            yield lock.fence

    @contextlib.asynccontextmanager
    async def _client(self):
        try:
            async with Client(self.url, retry_s=self.retry_s) as client:
                yield client
        except DwcpError as error:
            is_unknown = error.is_outcome_unknown
            raise CallFailedError(str(error), is_outcome_unknown=is_unknown) from error


class GoDriver:
    """Runs `clients/go/internal/contract`, which is built as `program`."""

    def __init__(self, url, program):
        self.url, self.retry_s, self._program = url, 60, program

    async def put(self, name, value, *, if_absent=False):
        return (await self._call("put", name=name, value=value, if_absent=if_absent))[0]["token"]

    async def increment(self, name):
        return (await self._call("increment", name=name))[0]["token"]

    async def get(self, name, token=""):
        return (await self._call("get", name=name, token=token))[0]["document"]

    async def query(self, name, where):
        return [line["entity"] for line in await self._call("query", name=name, where=where)]

    async def watch(self, name, where):
        async with self._started("watch", name=name, where=where) as output:
            async for line in _json_lines(output):
                yield _checked(line)["entity"], line["document"]

    async def swap(self, name, expected, value):
        return (await self._call("swap", name=name, expected=expected, value=value))[0]["version"]

    async def scan(self, name):
        return _key_rows(await self._call("scan", name=name))

    @contextlib.asynccontextmanager
    async def lock(self, name):
        async with self._started("lock", name=name) as output:
            yield int(await output.readline())

    async def _call(self, call, **arguments):
        async with self._started(call, **arguments) as output:
            return [_checked(line) async for line in _json_lines(output)]

    def _started(self, call, **arguments):
        variables = {"RETRY_FOR": f"{self.retry_s}s"}
        return _started(self._program, self.url, call, json.dumps(arguments), **variables)


class CommandDriver:
    """Runs commands that end by themselves in this process, which saves their imports."""

    def __init__(self, url, monkeypatch):
        self.url, self.retry_s, self._monkeypatch = url, 60, monkeypatch

    async def put(self, name, value, *, if_absent=False):
        condition = ["--if-absent"] if if_absent else []
        lines = await self._run("state", "put", name, json.dumps(value), *condition, "--json")
        return lines[0]["token"]

    async def increment(self, name):
        return (await self._run("state", "add", name, "/n=1", "--json"))[0]["token"]

    async def get(self, name, token=""):
        return (await self._run("state", "get", name, "--after", token, "--json"))[0]["document"]

    async def query(self, name, where):
        lines = await self._run("state", "dump", *_filter(name, where), "--limit", "1000")
        return [line["entity"] for line in lines]

    async def watch(self, name, where):
        words = ["state", "watch", "--from", "start", *_filter(name, where), "--url", self.url]
        async with _started(sys.executable, "-m", "dwcp", *words) as output:
            async for line in _json_lines(output):
                if "entity" in line:
                    yield line["entity"], line["document"]

    async def swap(self, name, expected, value):
        lines = await self._run("kv", "cas", name, str(expected), json.dumps(value), "--json")
        return lines[0]["version"]

    async def scan(self, name):
        return _key_rows(await self._run("kv", "get", "--prefix", name))

    @contextlib.asynccontextmanager
    async def lock(self, name):
        words = ["lock", "run", name, "--ttl-s", "3600", "--url", self.url]
        script = ["--", "sh", "-c", "echo $DWCP_FENCE; exec sleep 600"]
        async with _started(sys.executable, "-m", "dwcp", *words, *script) as output:
            yield int(await output.readline())

    async def _run(self, *words):
        self._monkeypatch.setattr("dwcp.client.writes.RETRY_S", self.retry_s)
        words = [*words, "--url", self.url]
        done = await asyncio.to_thread(CliRunner().invoke, main, words, catch_exceptions=False)
        if done.exit_code:
            message = " ".join(done.output.split())
            raise CallFailedError(message, is_outcome_unknown="may be stored" in message)
        return [json.loads(line) for line in done.stdout.splitlines()]


@contextlib.asynccontextmanager
async def _started(*command, **variables):
    """Yield a program's output. After the block it is asked to end, or killed if that failed."""
    process = await asyncio.create_subprocess_exec(
        *command, stdout=asyncio.subprocess.PIPE, env=os.environ | variables
    )
    end = process.kill
    try:
        yield process.stdout
        end = process.terminate
    finally:
        if process.returncode is None and not process.stdout.at_eof():
            end()
        await process.communicate()


async def _json_lines(output):
    async for line in output:
        yield json.loads(line)


def _checked(line):
    if "error" in line:
        raise CallFailedError(line["error"], is_outcome_unknown=line["is_outcome_unknown"])
    return line


def _filter(prefix, where):
    conditions = [f"--where={path}={json.dumps(value)}" for path, value in where.items()]
    return ["--prefix", prefix, *conditions]


def _key_rows(lines):
    return [(line["key"], line["value"], line["version"]) for line in lines]
