"""The load that `DocumentJudge` judges: one writer for each entity, and readers on every route.

It runs on simulated and on real regions, which need `INDEXES`.
"""

import asyncio
import contextlib
import copy
import enum
import json
from random import Random
from typing import NamedTuple, Protocol

import aiohttp

from schemas.tokens import join_all, read_token, write_token
from tests.harness.events import batch, event
from tests.harness.memory_region import cancel
from tests.harness.oracles.document_history import DocumentJudge, Fault, Reader
from tests.harness.random_changes import any_change, vm_change
from tests.harness.reviewed_regions import avro_change
from tests.harness.waiting import pause_s, until

INDEXES = ["/power"]
WHERE = ("power", "on")
MERGED = "dwcp.merged"
MOVE_SHARE = 0.2  # of the writes, before which a writer tries to change region
RETRY_S = 0.3
SETTLE_S = 120
_UNANSWERED = (aiohttp.ClientError, TimeoutError)


class Endpoints(Protocol):
    """How clients reach the regions."""

    def urls(self, region: str) -> list[str]:
        """Return the addresses of a region's nodes, whether they run or not."""

    async def produce(self, region: str, entity: str, value: bytes) -> tuple[int, int]:
        """Append a record to `dwcp.state` once, and return its partition and offset."""


class Via(enum.StrEnum):
    KAFKA = "Kafka"
    HTTP = "HTTP"
    KEYED_HTTP = "HTTP with a key"


class Acknowledged(NamedTuple):
    step: int = 0
    token: str = ""


class Writer:
    """Writes one entity, in one region at a time.

    Attributes:
        is_in_doubt: The outcome of its last write is unknown, so the model cannot go on.
    """

    def __init__(self, load, entity, region):
        self.entity = entity
        self.region = region
        self.acknowledged = Acknowledged()
        self.is_in_doubt = False
        self._load = load
        self._dice = Random(load.dice.random())
        self._draw = self._dice.choice((vm_change, vm_change, any_change))

    @property
    def history(self):
        return self._load.judge.histories[self.entity]

    async def write(self, via):
        """Write one random change, or a batch."""
        count = self._dice.choice((1, 1, 1, 2, 5))
        changes = (self.next_change() for _ in range(count))
        if via is Via.KAFKA:
            await self.produce(changes)
        elif count == 1:
            await self.post(changes, via)
        else:  # one change that does not fit would refuse the whole request
            await self.post(filter(self._fits, changes), via)

    def next_change(self):
        model = self.history.model
        change = self._draw(self._dice)
        while model.value is None and not change.get("document") and self._dice.random() < 0.9:
            change = self._draw(self._dice)
        if model.value is None and change.keys() <= {"remove", "discard"}:
            return self.next_change()  # over HTTP it creates no entity, from Kafka it may
        return change

    def record(self, change, via):
        """Tell the judge of a change, and return it with its entity."""
        self.history.write(f"{self.region} by {via}", change)
        return {"entity": self.entity, **change}

    async def produce(self, changes):
        """Write one record: JSON, `StateChange` or `StateBatch`."""
        changes = [self.record(change, Via.KAFKA) for change in changes]
        if len(changes) > 1:
            value = batch(*(avro_change(self.region, change) for change in changes))
        elif changes[0].keys() & {"discard", "concurrent"} or self._dice.random() < 0.5:
            value = event(avro_change(self.region, changes[0]))
        else:
            value = json.dumps(changes[0]).encode()
        partition, offset = await self._load.endpoints.produce(self.region, self.entity, value)
        self._acknowledge({partition: {self.region: offset + 1}})

    async def post(self, changes, via):
        body = {"changes": []}
        expected = 200
        for change in changes:
            expected = 200 if self._fits(change) else 409
            body["changes"].append(self.record(change, via))
        if not body["changes"]:
            return
        status, answer = await self._send(body, via)
        if status == 200:
            self._acknowledge(read_token(answer["token"]))
        if status is None:
            self.is_in_doubt = True
        elif status != expected and not answer.get("unreviewed"):
            self.is_in_doubt = True
            got = f"{status} {answer} for step {self.history.last}"
            self._load.judge.note(Fault.WRONG_VERDICT, Reader(self.region, via), self.entity, got)

    async def move(self, region):
        """Go on in another region, if all regions have the earlier writes."""
        if all(await asyncio.gather(*map(self.read_back, self._load.regions))):
            self.region = region

    async def read_back(self, region):
        """Read with the last write's token, and tell whether there was an answer."""
        reader = Reader(region, "read with a token")
        return await self._load.read(reader, self.entity, self.acknowledged)

    def _acknowledge(self, positions):
        token = write_token(join_all(read_token(self.acknowledged.token), positions))
        self.acknowledged = Acknowledged(self.history.last, token)

    def _fits(self, change):
        return copy.deepcopy(self.history.model).write(change)

    async def _send(self, body, via):
        """Return status and answer, or two Nones if the outcome is unknown."""
        key = f"{self.entity}-{self.history.last}"
        headers = {"Idempotency-Key": key} if via is Via.KEYED_HTTP else {}
        query = self._dice.choice(("", f"?token={self.acknowledged.token}"))
        while True:
            url = f"{self._load.url(self.region)}/state{query}"
            may_be_stored = True
            try:
                async with self._load.session.post(url, json=body, headers=headers) as response:
                    if response.status not in (429, 503):
                        return response.status, await response.json()
            except _UNANSWERED as error:
                may_be_stored = not isinstance(error, aiohttp.ClientConnectorError)
            if may_be_stored and via is Via.HTTP:
                return None, None
            await pause_s(RETRY_S)


class SequentialWrites(contextlib.AsyncExitStack):
    """Reads in all regions while it is entered. Its user passes `dwcp.merged` to `see_merged`.

    Args:
        endpoints: Of the regions.
        regions: Which of them write and read.
        seed: Of all draws.
        pace_s: The mean pause of a writer; readers that poll take a multiple.
        prefix: Of its entities.
    """

    def __init__(self, endpoints: Endpoints, regions, seed, pace_s, prefix="judged-"):
        super().__init__()
        self.endpoints = endpoints
        self.regions = list(regions)
        self.dice = Random(seed)
        self.judge = DocumentJudge()
        self.writers = []
        self.writing_regions = self.regions
        self._pace_s = pace_s
        self._prefix = prefix
        self._is_writing = False
        self._writing = []
        self._watched = {}  # by reader: the entities of which its open watch had a line

    async def __aenter__(self):
        self.session = await self.enter_async_context(
            aiohttp.ClientSession(timeout=aiohttp.ClientTimeout(sock_read=30))
        )
        for region in self.regions:
            self._start_readers(region)
        return self

    def add_region(self, region):
        self.regions.append(region)
        self._start_readers(region)

    def add_writer(self, region):
        self.writers.append(Writer(self, f"{self._prefix}{len(self.writers)}", region))
        return self.writers[-1]

    def start_writing(self, writers):
        self._is_writing = True
        self._writing += [self._spawn(self._keep_writing(writer)) for writer in writers]

    async def stop_writing(self):
        self._is_writing = False
        async with asyncio.timeout(SETTLE_S):
            await asyncio.gather(*self._writing)

    async def settle(self, within_s=SETTLE_S):
        """Stop writing; then every reader has to arrive at the last documents."""
        await self.stop_writing()
        with contextlib.suppress(TimeoutError):
            await until(lambda: not any(self._behind()), within_s, "the last documents")
        for reader, entity in self._behind():
            self.judge.note(Fault.BEHIND, reader, entity, "nothing")

    def url(self, region):
        return self.dice.choice(self.endpoints.urls(region))

    def see_merged(self, region, entity, document, route=MERGED):
        if entity.startswith(self._prefix):
            self.judge.see(Reader(region, route), entity, document)

    def readers(self, region):
        """Return a region's readers, but for those with tokens."""
        return [*self._routes(region), Reader(region, MERGED)]

    async def read(self, reader, entity, after):
        url = f"{self.url(reader.region)}/state/{entity}"
        with contextlib.suppress(*_UNANSWERED):
            async with self.session.get(url, params=_demand(after)) as response:
                assert response.status in (200, 404, 503), await response.text()
                if response.status != 503:
                    document = (await response.json()).get("document")
                    self.judge.see(reader, entity, document, after.step)
                    return True
        return False

    def _behind(self):
        entities = [writer.entity for writer in self.writers if not writer.is_in_doubt]
        for reader in (reader for region in self.regions for reader in self.readers(region)):
            for entity in entities:
                is_followed = entity in self._watched.get(reader, entities)
                if is_followed and not self.judge.is_current(reader, entity):
                    yield reader, entity

    def _routes(self, region):
        return {
            Reader(region, "read"): self._keep_reading,
            Reader(region, "list"): self._keep_listing,
            Reader(region, "indexed query", WHERE): self._keep_listing,
            Reader(region, "watch"): self._keep_watching,
            Reader(region, "live query", WHERE): self._keep_watching,
            Reader(region, "resumed watch"): self._keep_resuming,
            Reader(region, "resumed live query", WHERE): self._keep_resuming,
        }

    def _start_readers(self, region):
        for reader, keep_going in self._routes(region).items():
            self._spawn(keep_going(reader))

    def _spawn(self, work):
        task = asyncio.ensure_future(work)
        self.push_async_callback(cancel, task)
        return task

    async def _pause(self, factor=1):
        await pause_s(self.dice.expovariate(1 / (factor * self._pace_s)))

    async def _keep_writing(self, writer):
        while self._is_writing:
            if writer.is_in_doubt:
                writer = self.add_writer(writer.region)
            elif self.dice.random() < MOVE_SHARE:
                await writer.move(self.dice.choice(self.writing_regions))
            else:
                await self._pause(self.dice.choice((0.02, 2)))
            await writer.write(self.dice.choice((Via.KAFKA, *Via)))

    async def _keep_reading(self, reader):
        while True:
            await self._pause(2)
            if self.writers:
                await self.read(reader, self.dice.choice(self.writers).entity, Acknowledged())

    async def _keep_listing(self, reader):
        while True:
            await self._pause(4)
            if self.writers:
                with contextlib.suppress(*_UNANSWERED):
                    await self._list(reader)

    async def _list(self, reader):
        chosen = self.dice.choice(self.writers)
        after = chosen.acknowledged if self.dice.random() < 0.3 else Acknowledged()
        documents = dict.fromkeys(writer.entity for writer in self.writers)
        async for line in self._lines(reader, "/state", _demand(after)):
            documents[line["entity"]] = line["document"]
        for entity, document in documents.items():
            self.judge.see(reader, entity, document, after.step if entity == chosen.entity else 0)

    async def _keep_watching(self, reader):
        while True:
            self._watched[reader] = set()
            with contextlib.suppress(*_UNANSWERED):
                async for line in self._lines(reader, "/watch", {}):
                    self._watched[reader].add(line["entity"])
                    self.judge.see(reader, line["entity"], line["document"])
            await pause_s(RETRY_S)

    async def _keep_resuming(self, reader):
        position = "start"
        while True:
            with contextlib.suppress(*_UNANSWERED):
                async for line in self._lines(reader, "/watch", {"from": position}):
                    position = line["position"]
                    if "entity" in line:
                        self.judge.see(reader, line["entity"], line["document"])
            await pause_s(RETRY_S)

    async def _lines(self, reader, path, query):
        """Yield the lines of an answer; raises `ClientError` unless it is whole."""
        query = query | {"prefix": self._prefix}
        if reader.where:
            query["where"] = "/{}={}".format(*reader.where)
        async with self.session.get(self.url(reader.region) + path, params=query) as response:
            assert response.status in (200, 503), await response.text()
            response.raise_for_status()
            async for text in response.content:
                if text.strip():
                    if "error" in (line := json.loads(text)):
                        raise aiohttp.ClientPayloadError(line["error"])
                    yield line


def _demand(after):
    return {"token": after.token} if after.token else {}
