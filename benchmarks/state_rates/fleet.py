"""A fleet of VMs: their changes as Kafka records, and what readers must see afterwards.

A VM's document has about 890 bytes: eight UUIDs and two MAC addresses of its own, three disks, two
NICs, and three numbers that differ in every change.
"""

import enum
import random
from collections import Counter, defaultdict
from collections.abc import Iterable, Sequence
from typing import Any, Final, NamedTuple

import orjson

from dwcp.demo.shapes import uuid
from schemas.changes import set_field
from schemas.partitioning import partition_of
from schemas.registry import Record, encode_event

BATCH_CHANGES: Final = 200
START_S: Final = 1_767_225_600
_DOCUMENT: Final = (
    '{"id":"%(id)s","name":"%(name)s","project":"%(project)s","image":"%(image)s",'
    '"zone":"eu-west-1a","flavor":"general","os":"debian",'
    '"host":"host-%(host)d","power":"running","vcpus":%(vcpus)d,'
    '"cpu_percent":%%s,"memory_used_mib":%%d,"updated":%%d,"disks":['
    '{"id":"%(disk1)s","device":"vda","bus":"virtio","size_gib":40,"boot":true},'
    '{"id":"%(disk2)s","device":"vdb","bus":"virtio","size_gib":%(gib)d,"boot":false},'
    '{"id":"%(disk3)s","device":"vdc","bus":"virtio","size_gib":500,"boot":false}],"nics":['
    '{"id":"%(nic1)s","mac":"%(mac1)s","network":"public","model":"virtio"},'
    '{"id":"%(nic2)s","mac":"%(mac2)s","network":"storage","model":"virtio"}],'
    '"labels":{"tier":"%(tier)s"}}'
)
_UUIDS: Final = ("id", "project", "image", "disk1", "disk2", "disk3", "nic1", "nic2")


class Shape(enum.StrEnum):
    """How changes are written, in the order in which they are measured."""

    PUT = "put"  # an Avro `StateChange` with the whole document
    JSON = "json"  # the same as JSON
    BATCH = "batch"  # puts in a `StateBatch`
    PATCH = "patch"  # a set and an add; last, because what a later put does depends on the rules


class Message(NamedTuple):
    """A record to produce; the producer's partitioner places one with a key."""

    key: bytes | None
    value: bytes
    partition: int = -1


class Fleet:
    """Draws changes, and remembers the last of each VM; `region` is whose Kafka will get them."""

    def __init__(
        self, size: int, region: str, partition_count: int, seed: int = 1, host_vms: int = 0
    ) -> None:
        self._dice = random.Random(seed)
        self._host_count = size // host_vms if host_vms else 0  # else 500, at random
        self.region = region
        self._partition_count = partition_count
        self.ids = [f"vm-{number:06d}" for number in range(size)]
        self._templates = {vm: self._template(vm) for vm in self.ids}
        self._numbers: dict[str, tuple[float, int, int]] = {}
        self._restarts: Counter[str] = Counter()
        self.change_count = 0

    def at_random(self, count: int) -> list[str]:
        """Choose VMs, some more than once."""
        return self._dice.choices(self.ids, k=count)

    def messages(self, shape: Shape, vms: Iterable[str]) -> list[Message]:
        """Change each of these VMs."""
        if shape is Shape.BATCH:
            return self._batches(vms)
        if shape is Shape.JSON:
            line = '{"entity":"%s","type":"vm","document":%s}'
            return [Message(vm.encode(), (line % (vm, self.move(vm))).encode()) for vm in vms]
        change = self._patch if shape is Shape.PATCH else self._put
        return [Message(vm.encode(), encode_event("StateChange", change(vm))) for vm in vms]

    def migrations(self, vms: Iterable[str]) -> list[Message]:
        """Patch each VM's host, which `wrong_count` does not expect."""
        messages = []
        for vm in vms:
            self.change_count += 1
            host = f"host-{self._dice.randrange(self._host_count)}"
            change = self._change(vm, "patch", None, [dict(set_field("/host", host))])
            messages.append(Message(vm.encode(), encode_event("StateChange", change)))
        return messages

    def heartbeats(self, vms: Sequence[str], ttl_s: int) -> list[Message]:
        """Give each VM a lifetime."""
        self.change_count += len(vms)
        return [Message(vm.encode(), orjson.dumps({"entity": vm, "ttl_s": ttl_s})) for vm in vms]

    def jobs(self, vms: Iterable[str]) -> list[Message]:
        """Create and delete one entity with a new id for each VM."""
        changes: list[Record] = []
        for _ in vms:
            job = f"jobs/{uuid(self._dice)}"
            changes += [
                {"entity": job, "type": "job", "document": {"state": "running"}},
                {"entity": job, "document": None},
            ]
        self.change_count += len(changes)
        return [Message(change["entity"].encode(), orjson.dumps(change)) for change in changes]

    def move(self, vm: str) -> str:
        """Draw a VM's next numbers, and return its document."""
        self.change_count += 1
        updated_s = START_S + self.change_count // 200
        self._numbers[vm] = (self._cpu_percent(), self._dice.randrange(512, 16_384), updated_s)
        return self.text(vm)

    def restart(self, vm: str) -> None:
        """Count an add to a VM's counter."""
        self.change_count += 1
        self._restarts[vm] += 1

    def text(self, vm: str) -> str:
        """Return a VM's document without its counter."""
        return self._templates[vm] % self._numbers[vm]

    def wrong_count(self, documents: Iterable[tuple[str, Any]]) -> int:
        """Count the VMs that are missing or differ, and entities that are no VM or come twice."""
        missing, wrong = set(self._numbers), 0
        for vm, document in documents:
            wrong += vm not in missing or document != self._expected(vm)
            missing.discard(vm)
        return wrong + len(missing)

    def _expected(self, vm: str) -> Any:
        counter = {"restarts": self._restarts[vm]} if vm in self._restarts else {}
        return orjson.loads(self.text(vm)) | counter

    def _template(self, vm: str) -> str:
        dice = self._dice
        return _DOCUMENT % {
            **{name: uuid(dice) for name in _UUIDS},
            **{name: f"fa:16:3e:{dice.randbytes(3).hex(':')}" for name in ("mac1", "mac2")},
            "name": vm,
            "host": int(vm[3:]) % self._host_count if self._host_count else dice.randrange(500),
            "vcpus": dice.choice((2, 4, 8)),
            "gib": dice.choice((100, 200)),
            "tier": dice.choice(("web", "database", "batch")),
        }

    def _cpu_percent(self) -> float:
        return self._dice.randrange(1_000) / 10

    def _put(self, vm: str) -> Record:
        return self._change(vm, "put", self.move(vm), [])

    def _patch(self, vm: str) -> Record:
        self.restart(vm)
        cpu_percent = self._cpu_percent()
        self._numbers[vm] = (cpu_percent, *self._numbers[vm][1:])
        deltas = [
            {"path": "/cpu_percent", "operation": "set", "value": cpu_percent},
            {"path": "/restarts", "operation": "add", "value": 1},
        ]
        return self._change(vm, "patch", None, deltas)

    def _change(self, vm: str, operation: str, text: str | None, deltas: list[Record]) -> Record:
        return {
            "change_id": f"c{self.change_count}",
            "entity_id": vm,
            "entity_type": "vm",
            "operation": operation,
            "document": text,
            "deltas": deltas,
            "origin_region": self.region,
        }

    def _batches(self, vms: Iterable[str]) -> list[Message]:
        def flush(partition: int) -> None:
            batch = {"producer": "fleet", "changes": waiting.pop(partition)}
            messages.append(Message(None, encode_event("StateBatch", batch), partition))

        messages: list[Message] = []
        waiting: defaultdict[int, list[Record]] = defaultdict(list)
        for vm in vms:
            partition = partition_of(vm, self._partition_count)
            waiting[partition].append(self._put(vm))
            if len(waiting[partition]) == BATCH_CHANGES:
                flush(partition)
        for partition in list(waiting):
            flush(partition)
        return messages
