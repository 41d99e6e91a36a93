"""Random writes to real regions whose merge rules change meanwhile, and the checks of their state.

A writer cannot know which rules a change will follow. So it keeps a model only of entities whose
writes mean the same under both. The `contested/` ones get any change, and must only end equal.
"""

import asyncio
import contextlib
import json
from collections import Counter, defaultdict
from random import Random

from aiokafka import AIOKafkaProducer

from dwcp.client.http import get_json, get_lines, post_json
from schemas.errors import NodeError
from schemas.registry import decode_event
from streams import topics
from tests.harness.asking import eventually
from tests.harness.stock import StockKafka
from tests.harness.waiting import pause_s

PACE_S = 0.05
_DISKS = {"disks": [{"gb": 1}, {"gb": 2}]}
_ANY_CHANGES = (
    *({"document": None}, {"document": {"n": 100, "s": ["put"]}}, {"document": _DISKS}),
    *({"add": {"/n": -1}}, {"insert": {"/s": ["a"]}}, {"patch": {"/n": 0}}),
    *({"patch": {"/disks/0/gb": 9}}, {"remove": ["/s"]}),
)
_POSTED_CHANGES = ({"discard": {"/s": ["a"]}}, {"concurrent": {"/c": 1}})
# By name: the changes, and the documents that merge rules 1 and 2 make of them.
CASES = {
    "stock": ([{"document": {"n": 100}}, {"add": {"/n": -1}}], {"n": -1}, {"n": 99}),
    "reset": ([{"add": {"/n": 2}}, {"document": {"n": 50}}], {"n": 2}, {"n": 50}),
    "array": (
        [{"document": _DISKS}, {"patch": {"/disks/0/gb": 9}}],
        {"disks": {"0": {"gb": 9}}},
        {"disks": [{"gb": 9}, {"gb": 2}]},
    ),
    "again": (
        [{"insert": {"/admins": ["ann"]}}, {"document": None}, {"document": {"owner": "bob"}}],
        {"owner": "bob", "admins": ["ann"]},
        {"owner": "bob"},
    ),
}


class Writer:
    """Writes in one region, by HTTP and with a stock client, and keeps what was acknowledged."""

    def __init__(self, region, seed=0):
        self.region, self._seed = region, seed
        self.documents, self.totals, self.members = {}, Counter(), defaultdict(list)
        self.counts = Counter()  # of changes, by their kind of entity

    async def connect(self, stack):
        bootstrap = self.region.broker.bootstrap
        producer = AIOKafkaProducer(bootstrap_servers=bootstrap, enable_idempotence=True)
        self._producer = await stack.enter_async_context(producer)

    async def produce(self, entity, **change):
        value = json.dumps({"entity": entity, **change}).encode()
        await self._producer.send_and_wait(topics.STATE, value, entity.encode())

    async def write_until(self, stop, *, posts):
        name = f"{self.region.name}-{'http' if posts else 'stock'}"
        dice, number = Random(f"{self._seed}/{name}"), 0
        while not stop.is_set():
            number += 1
            entity, change = self._draw(dice, name, number, posts)
            if posts:
                await self._post(dice, f"{name}-{number}", {"entity": entity, **change})
            else:
                await self.produce(entity, **change)
            self.counts[entity.partition("/")[0]] += 1
            await pause_s(PACE_S)

    def _draw(self, dice, name, number, posts):
        """Return an entity and a change, which the model then includes."""
        kind = dice.choice(("counter", "counter", "set", "own", "contested"))
        entity = f"{kind}/{dice.randrange(6)}"
        if kind == "counter":
            self.totals[entity] += (amount := dice.randint(1, 1_000))
            return entity, {"add": {"/n": amount}}
        if kind == "set":
            self.members[entity].append(member := f"{name}-{number}")
            return entity, {"insert": {"/s": [member]}}
        if kind == "contested":
            return entity, dice.choice(_ANY_CHANGES + (_POSTED_CHANGES if posts else ()))
        entity = f"{entity}/{name}"
        if entity not in self.documents or dice.random() < 0.3:
            self.documents[entity] = {"put": number}
            return entity, {"document": {"put": number}}
        if dice.random() < 0.2:
            del self.documents[entity]
            return entity, {"document": None}
        self.documents[entity][field := dice.choice("abc")] = number
        return entity, {"patch": {f"/{field}": number}}

    async def _post(self, dice, key, change):
        """Repeat a request at any node until its outcome is known."""

        async def is_answered():
            url = dice.choice(self.region.nodes).url
            try:
                await post_json(url, "/state", change, headers={"Idempotency-Key": key})
            except NodeError as error:
                if error.status is None or error.status in (429, 503):
                    raise
                if error.status != 409 or not change["entity"].startswith("contested/"):
                    raise AssertionError(f"{change} was refused") from error
            return True

        await eventually(is_answered, f"an answer to {change}")


@contextlib.asynccontextmanager
async def writing(writers):
    stop = asyncio.Event()
    async with asyncio.TaskGroup() as tasks:
        for writer in writers:
            for posts in (False, True):
                tasks.create_task(writer.write_until(stop, posts=posts))
        yield
        stop.set()


async def write_cases(writer, prefix, *, rules):
    """Write what the two rules read differently; return the documents that these must give."""
    for name, (changes, *_) in CASES.items():
        for change in changes:
            await writer.produce(f"{prefix}/{name}", **change)
    return {f"{prefix}/{name}": case[rules] for name, case in CASES.items()}


def modelled(writers):
    """Return the documents of all but the contested entities."""
    expected = {key: value for one in writers for key, value in one.documents.items()}
    totals = sum((one.totals for one in writers), Counter())
    expected |= {entity: {"n": total} for entity, total in totals.items()}
    for entity in {entity for one in writers for entity in one.members}:
        expected[entity] = {"s": sorted(m for one in writers for m in one.members[entity])}
    return expected


async def documents(region):
    return {line["entity"]: line["document"] async for line in get_lines(region.url, "/state", {})}


async def until_equal(read_pair, what):
    """Wait until a function returns two equal values, or fail with their difference."""
    pair = []

    async def is_equal():
        pair[:] = await read_pair()
        return pair[0] == pair[1]

    try:
        await eventually(is_equal, what)
    except TimeoutError as timeout:
        if pair:
            keys = pair[0].keys() | pair[1].keys()
            rows = ((key, *(one.get(key) for one in pair)) for key in sorted(keys))
            timeout.add_note("\n".join(str(row) for row in rows if row[1] != row[2]))
        raise


async def until_read(regions, expected):
    """Wait until the regions read alike, and all but the contested entities as expected."""

    async def with_model():
        found = (await documents(regions[0])).items()
        return {key: value for key, value in found if not key.startswith("contested/")}, expected

    await until_equal(with_model, "all writes")
    await until_equal(lambda: asyncio.gather(*map(documents, regions)), "equal regions")


async def until_merged(region):
    """Wait until a consumer of `dwcp.merged` has the region's documents."""
    kafka = StockKafka(region.broker.bootstrap)

    async def read_both():
        partitions = await asyncio.to_thread(kafka.records, topics.MERGED)
        last = {one.key.decode(): one.value for held in partitions.values() for one in held}
        texts = {key: decode_event(value)[1]["document"] for key, value in last.items() if value}
        return {key: json.loads(text) for key, text in texts.items()}, await documents(region)

    await until_equal(read_both, f"dwcp.merged in {region.name}")


async def until_verified(region):
    async def is_equal():
        verdict = await post_json(region.url, "/state/verify", {})
        assert not any(peer["repaired"] for peer in verdict["peers"]), verdict
        return verdict["is_equal"]

    await eventually(is_equal, f"equal state in {region.name}")
    for node in region.nodes:
        await check_unrepaired(node)
    letters = await asyncio.to_thread(StockKafka(region.broker.bootstrap).values, topics.DEADLETTER)
    assert [letter for letter in letters if letter and b"contested/" not in letter] == []


async def check_unrepaired(node):
    """The count ends with the node's process."""
    assert (await get_json(node.url, "/status"))["repaired"] == 0, node.name


async def until_directory_rests(region, quiet_s):
    """Nodes that disagree about their region's entry would write it in turn, without end."""
    kafka, key = StockKafka(region.broker.bootstrap), f"directory/{region.name}".encode()

    async def last_offset():
        records = (await asyncio.to_thread(kafka.read, topics.SETTINGS, is_live=True))[0]
        return max(offset for offset, record in records.items() if record.key == key)

    async def rests():
        before = await last_offset()
        await pause_s(quiet_s)
        return before == await last_offset()

    await eventually(rests, f"a lasting entry of {region.name}")
