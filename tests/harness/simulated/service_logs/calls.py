"""The HTTP calls about one service log, without the retries of a client."""

import asyncio
import base64
import hashlib
import io
import json
from typing import NamedTuple

import aiohttp

from tests.harness.oracles.service_log import Entry, Epoch, require

LOG = "raft"
TOPIC = f"dwcp.wal.{LOG}"


def entries(first, last, term=1):
    return [Entry(term, index, b"<%d@%d>" % (index, term)) for index in range(first, last + 1)]


class Answer(dict):
    """A JSON body and its status. A broken connection counts as 503 `NoAnswer`."""

    def __init__(self, status, body):
        super().__init__(body)
        self.status = status
        self.reason = self.get("error", {}).get("reason", "")

    @property
    def epoch(self):
        return Epoch(self["epoch"], self["origin"])

    @property
    def entries(self):
        return [Entry(e["term"], e["index"], base64.b64decode(e["data"])) for e in self["entries"]]

    @property
    def snapshot_index(self):
        return self["snapshot"]["index"] if self["snapshot"] else 0

    def ok(self):
        assert self.status == 200, self
        return self


class Restored(NamedTuple):
    """All entries from the first on, and the last page."""

    history: list[Entry]
    page: Answer


class LogCalls:
    def __init__(self, http, choose_url):
        self._http = http
        self._choose_url = choose_url

    async def append(self, entries=(), **fields):
        if entries:
            fields["entries"] = _to_json(entries)
        return await self.call("POST", body=json.dumps(fields).encode())

    async def store_snapshot(self, history, padding=0, **query):
        """Store a snapshot that lists the entries of a history."""
        body = json.dumps({"entries": _to_json(history)}).encode() + b" " * padding
        query = {"index": history[-1].index, "term": history[-1].term, **query}
        return await self.call("PUT", "/snapshot", body, **query)

    async def promote(self, **fields):
        return await self.call("POST", "/promote", json.dumps(fields).encode())

    async def read(self, start=0, **query):
        return await self.call("GET", **{"from": start}, **query)

    async def restore(self, **query):
        """Read the snapshot and the entries after it; None if that fails or the log changes."""
        first = await self.read(limit=1, **query)
        if first.status != 200:
            return None
        history = []
        start = 0
        if first["snapshot"]:
            snapshot = await self.call("GET", "/snapshot", **query)
            if snapshot.get("sha256") != first["snapshot"]["sha256"]:
                return None
            history = snapshot.entries
            start = first["snapshot"]["index"] + 1
        while True:
            page = await self.read(start, **query)
            if page.status != 200 or _version(page) != _version(first):
                return None
            history += page.entries
            start = page["next_index"]
            if not page["entries"] or start > page["last_index"]:
                return Restored(history, page)

    async def comes_to_hold(self, history):
        for _ in range(60):
            restored = await self.restore()
            if restored and restored.history == history:
                return
            await asyncio.sleep(1)
        raise AssertionError(f"{self} holds {restored or await self.read()}")

    async def call(self, method, path="", body=None, **query):
        url = f"{self._choose_url()}/logs/{LOG}{path}"
        data = body and io.BytesIO(body)
        try:
            async with self._http.request(method, url, data=data, params=query) as response:
                content = await response.read()
        except aiohttp.ClientError:
            return Answer(503, {"error": {"reason": "NoAnswer"}})
        require(response.status != 500, "nothing crashes", method, path, content)
        answer = Answer(response.status, json.loads(content))
        if digest := response.headers.get("DWCP-Snapshot-SHA256"):
            require(hashlib.sha256(content).hexdigest() == digest, "a snapshot is whole")
            answer["sha256"] = digest
        return answer


def _version(page):
    return page.epoch, page["checksum"], page["snapshot"]


def _to_json(entries):
    return [entry._asdict() | {"data": base64.b64encode(entry.data).decode()} for entry in entries]
