"""Applications that write marked content in every way that a region takes it."""

import base64
import json
from collections import Counter

from connectors.log import NewRecord
from schemas.partitioning import partition_of
from tests.harness.oracles.marks import SERVED, Kind, Write
from tests.harness.oracles.service_log import require
from tests.harness.simulated.together.load import Load

PARTITION_COUNT = 2
KEY_SPACES = ("cards", "patients", "vms")  # nodes encrypt the second, and no rule names the third
TOPICS = ("payments", "news")


class Writers(Load):
    """Each method writes once, and tells the model first.

    Attributes:
        contested: Subjects that were chosen for an erasure, and are left to `Erasing`.
        tokens: The consistency token of each write that got one.
        log_targets: The regions that each append to a service's log has named.
    """

    def __init__(self, run):
        super().__init__(run)
        self.model = run.model
        self.contested = set()
        self.tokens, self.log_targets = {}, {}
        self._log_lengths = Counter()

    async def use(self):
        """Write in the background, so that changes also meet writes that are under way."""
        ways = (self.put, self.produce, self.produce_record, self.patch)
        async for _ in self.turns(0.7):
            await self.dice.choice(ways)(self.dice.choice(self.run.members))

    async def write_everything(self, region):
        for key_space in KEY_SPACES:
            await self.put(region, self._new_id(key_space))
            await self.produce(region, self._new_id(key_space))
        for topic in TOPICS:
            await self.produce_record(region, topic)
        for way in (self.patch, self.put_again, self.produce_invalid, self.post_invalid):
            await way(region)
        await self.put_key(region)
        await self.append_entry(region)

    async def put(self, region, entity=None):
        write = self._begin(self._kind_over_http, region, entity or self._new_id())
        begun_count = len(self.model.writes)
        await self._post_change(region, write, {"document": {"text": write.value}})
        # The node stamps a put at some time before its answer, so it may follow these.
        for other in self.model.writes[begun_count:]:
            other.is_replaced |= other.place == write.place
        return write

    async def produce(self, region, entity=None):
        write = self._begin(_kind_in_kafka, region, entity or self._new_id())
        self._append_change(region, write, _change(write, {"document": {"text": write.value}}))
        return write

    async def put_again(self, region):
        if entity := self._some_entity():
            await self.put(region, entity)

    async def patch(self, region):
        """Any region may patch any entity, so entities mix the writes of several origins."""
        if not (entity := self._some_entity()):
            return
        path, is_produced = self.model.new_mark(), self.dice.random() < 0.5
        kind_of = _kind_in_kafka if is_produced else self._kind_over_http
        write = self._begin(kind_of, region, entity, path)
        change = {"patch": {f"/{path}": write.value}}
        if is_produced:
            self._append_change(region, write, _change(write, change))
        else:
            await self._post_change(region, write, change)

    async def produce_invalid(self, region):
        write = self._add(Kind.DEAD_LETTER, region, self._new_id())
        wrong_type = _change(write, {"add": {"/count": write.value}})
        cut_off = _change(write, {"document": {"text": write.value}})[:-2]
        self._append_change(region, write, self.dice.choice([wrong_type, cut_off]))

    async def post_invalid(self, region):
        write = self._add(Kind.REFUSED, region, self._new_id())
        body = {"entity": write.place, "type": "marked", "add": {"/count": write.value}}
        answer = await self.run.call(region, "POST", "/state", body)
        require(answer.status != 200, "an invalid change is refused", write)

    async def put_key(self, region):
        """It belongs to a subject that has entities, if there is one."""
        subject = self._some_entity("cards") or self._new_id("cards")
        write = self._add(Kind.KEY, region, f"{subject}/{self.model.new_mark()}")
        await self._post(region, write, f"/kv/{write.place}", {"value": write.value})

    async def produce_record(self, region, topic=None):
        key = self.model.new_mark()
        write = self._add(Kind.RECORD, region, topic or self.dice.choice(TOPICS), key)
        _append(region, write, write.place, 0, NewRecord(key.encode(), write.value.encode()))

    async def append_entry(self, region):
        name = f"votes-{region}"
        write = self._add(Kind.LOG_ENTRY, region, f"dwcp.wal.{name}")
        data = base64.b64encode(write.value.encode()).decode()
        entry = {"term": 1, "index": self._log_lengths[name] + 1, "data": data}
        others = [other.name for other in self.run.members if other is not region]
        allowed = [other for other in others if self.model.allows(region.name, write, other)]
        for targets in (others, allowed):  # the first may be refused
            body = {"entries": [entry], "wait": "none", "regions": targets}
            if (await self.run.call(region, "POST", f"/logs/{name}", body)).status == 200:
                write.is_acknowledged = True
                self.log_targets[write] = targets
                self._log_lengths[name] += 1
                return

    def _new_id(self, key_space=None):
        return f"{key_space or self.dice.choice(KEY_SPACES)}/{self.model.new_mark()}"

    def _some_entity(self, key_space=""):
        served = (w for w in self.model.writes if w.kind in SERVED and not w.is_erased)
        ids = [w.place for w in served if w.subject not in self.contested]
        return self.dice.choice([id_ for id_ in ids if id_.startswith(key_space)] or [None])

    @staticmethod
    def _kind_over_http(entity, plain_kind):
        return Kind.ENCRYPTED if entity.startswith("patients/") else plain_kind

    def _begin(self, kind_of, region, entity, *path):
        earlier = [w for w in self.model.writes if w.place == entity and not w.is_erased]
        write = self._add(
            kind_of(entity, Kind.PATCH if path else Kind.DOCUMENT), region, entity, *path
        )
        for other in () if path else earlier:
            other.is_replaced = True
        return write

    def _add(self, kind, region, place, *names):
        names = (*names, *(part for part in place.split("/")[1:] if part.startswith("MK")))
        return self.model.add(Write(kind, region.name, place, self.model.new_mark(), names))

    async def _post_change(self, region, write, change):
        answer = await self._post(region, write, "/state", json.loads(_change(write, change)))
        if write.is_acknowledged:
            self.tokens[write] = answer.json["token"]

    async def _post(self, region, write, path, body):
        answer = await self.run.call(region, "POST", path, body)
        require(answer.status != 400, "a correct call is not refused", write, answer.body)
        write.is_acknowledged = answer.status == 200
        return answer

    def _append_change(self, region, write, value):
        record = NewRecord(write.place.encode(), value)
        _append(region, write, "dwcp.state", partition_of(write.place, PARTITION_COUNT), record)


def _kind_in_kafka(entity, plain_kind):
    return Kind.CLEAR_TEXT if entity.startswith("patients/") else plain_kind


def _change(write, content):
    return json.dumps({"entity": write.place, "type": "marked", **content}).encode()


def _append(region, write, topic, partition, record):
    region.cluster.append(topic, partition, record)
    region.cluster.appended.set()
    write.is_acknowledged = True
