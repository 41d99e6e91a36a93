"""Changes residency rules while regions write, join and are evicted, and judges their health.

PYTHONPATH=clients/python python -m tests.harness.simulated.changing_rules --schedules 40 --seed 0

The model shares no code with the product. It knows each write, and who has been allowed to get it.
"""

import argparse
import contextlib
import re
import sys
from collections import Counter
from random import Random
from typing import NamedTuple

import networkx as nx

from tests.harness import virtual_time
from tests.harness.simulated.aged import Aged
from tests.harness.simulated.topology import enter, simulated

NAMES = "abcn"
KEY_SPACES = ("patients", "cards")
SETTLE_S = 150


class Write(NamedTuple):
    """A put of a shared document, or an add to the origin's own counter in a shared entity."""

    number: int
    origin: str
    key_space: str
    entity: str
    audience: set

    @property
    def is_add(self):
        return self.entity.endswith("counts")


class Model:
    def __init__(self, rules):
        self.rules = rules
        self.writes = []
        self.evicted = set()

    def lets(self, origin, key_space, region):
        return region == origin or region in self.rules[origin].get(key_space, region)

    def note_audiences(self):
        for write in self.writes:
            write.audience.update(r for r in NAMES if self.lets(write.origin, write.key_space, r))

    def is_due(self, write, region):
        """An evicted region's writes are also due where all remaining rules allow them.

        Those that no other region may hold are lost with it, like those that it had not sent.
        """
        origin, key_space = write.origin, write.key_space
        present = self.rules.keys() - self.evicted
        has_holder = any(self.lets(origin, key_space, other) for other in present - {region})
        if origin in self.evicted and not has_holder:
            return False
        is_wanted = all(self.lets(other, key_space, region) for other in present)
        return self.lets(origin, key_space, region) or (origin in self.evicted and is_wanted)

    def lacking(self, region, documents):
        """Return the key-spaces in which a due write is neither shown nor replaced."""
        totals = Counter((write.entity, write.origin) for write in self.writes)
        lacking = set()
        for write in (write for write in self.writes if self.is_due(write, region)):
            document = documents.get(write.entity, {})
            if write.is_add:
                is_there = document.get(write.origin) == totals[write.entity, write.origin]
            else:
                is_there = document.get("number", -1) >= write.number
            if not is_there:
                lacking.add(write.key_space)
        return lacking

    def shown(self, documents):
        """Yield the writes that some documents show."""
        for write in self.writes:
            document = documents.get(write.entity, {})
            if write.origin in document if write.is_add else document.get("number") == write.number:
                yield write

    def excluded(self, region, documents):
        """Count the entities that a region must no longer hold, by key-space and origin."""
        held = {
            (write.key_space, write.origin, write.entity)
            for write in self.shown(documents)
            if not self.lets(write.origin, write.key_space, region)
        }
        return Counter((key_space, origin) for key_space, origin, _ in held)


class Schedule:
    def __init__(self, seed):
        self.dice = dice = Random(seed)
        self.is_steady = seed % 4 == 0
        edges = [(name, dice.choice(NAMES[:index])) for index, name in enumerate(NAMES) if index]
        edges += [dice.sample(NAMES, 2) for _ in range(dice.randint(0, 2))]
        rules = self.some_rules()
        self.model = Model(dict.fromkeys(NAMES, rules))
        self.world = Aged(edges, self.model.rules, dice.choice([1, 1, 2]))
        self.story = [f"{self.world.graph.edges} {rules}"]

    def some_rules(self):
        names = self.dice.sample(KEY_SPACES, self.dice.choice([0, 1, 2, 2, 2]))
        return {name: sorted(self.dice.sample(NAMES, self.dice.randint(0, 4))) for name in names}

    @property
    def running(self):
        return [region.name for region in self.world.running]

    async def run(self):
        world, dice = await enter(self.world), self.dice
        await world.start(*"abc")
        await world.sleep(3)
        steps = [self.evict] if dice.random() < 0.4 else []
        steps += [world.expire_logs] if dice.random() < 0.6 else []
        steps += [] if self.is_steady else [self.change_rules] * dice.randint(1, 3)
        dice.shuffle(steps)
        steps.insert(dice.choice([dice.randint(0, len(steps)), len(steps)]), self.join)
        for step in steps:
            await self.write()
            self.story.append(step.__name__)
            await step()
            await world.sleep(4)
        await self.write()
        await world.sleep(12)
        await self.expect(self.faults, 20)
        if not self.is_steady and not self.model.evicted:
            await self.apply_rules(NAMES, {name: [*NAMES] for name in KEY_SPACES})
            await self.expect(self.remains, SETTLE_S)

    async def write(self):
        for _ in range(3):
            origin, key_space = self.dice.choice(self.running), self.dice.choice(KEY_SPACES)
            entity = f"{key_space}/{self.dice.choice(['ann', 'bob', 'counts'])}"
            write = Write(len(self.model.writes), origin, key_space, entity, set())
            self.model.writes.append(write)
            self.story.append(f"{origin} writes {entity} {write.number}")
            put, add = {"document": {"number": write.number}}, {"add": {f"/{origin}": 1}}
            await self.world.produce(origin, {"entity": entity, **(add if write.is_add else put)})
            await self.world.sleep(0.3)
        self.model.note_audiences()
        await self.world.sleep(1.5)

    async def join(self):
        await self.world.start("n")

    async def evict(self):
        graph = self.world.graph
        stays_connected = [
            name
            for name in "abc"
            for kept in [set(self.running) - {name}]
            if nx.is_connected(graph.subgraph(kept))
            and nx.is_connected(graph.subgraph({*kept, "n"}))
            if not graph.has_edge(name, "n") or "n" in kept
        ]
        if stays_connected:
            self.world.kill(victim := self.dice.choice(stays_connected))
            self.story.append(victim)
            self.model.evicted.add(victim)
            for name in self.running:
                await self.world[name].change_peer("evict", victim)

    async def change_rules(self):
        present = [name for name in NAMES if name not in self.model.evicted]
        names = present if self.dice.random() < 0.6 else [self.dice.choice(present)]
        await self.apply_rules(names, self.some_rules())

    async def apply_rules(self, names, rules):
        self.story.append(f"{''.join(names)}: {rules}")
        for name in names:
            self.model.rules[name] = rules
            self.world[name].settings["residency"] = {"key_spaces": rules}
            if name in self.running:
                await self.world[name].stop()
                await self.world[name].start()
        self.model.note_audiences()

    async def expect(self, find_faults, within_s):
        with contextlib.suppress(AssertionError):  # the next assertion says more
            await self.world.until(lambda: not any(find_faults()), within_s, "no faults")
        assert not any(find_faults()), "\n".join([*find_faults(), *self.story])

    def causes(self, name, *kinds):
        problems = self.world[name].node.status()["problems"]
        return " ".join(row["cause"] for row in problems if row["kind"] in kinds)

    def faults(self):
        model = self.model
        for name in self.running:
            documents = self.world.documents(name)
            lacking, warning = model.lacking(name, documents), self.causes(name, "state_incomplete")
            if not self.causes(name, "no_route"):
                yield from (f"{name} lacks {k} silently" for k in lacking if k not in warning)
            if self.is_steady and warning and not (lacking or self.may_have_lost(name)):
                yield f"{name} lacks nothing, but: {warning}"
            leaked = [w for w in model.shown(documents) if name not in w.audience and not w.is_add]
            yield from (f"{name} got {write}" for write in leaked)
            pattern = r"that (\w+) wrote to (\w+), .*? \(entities: (\d+)\)"
            reported = re.findall(pattern, self.causes(name, "restricted_data_held"))
            counts = Counter({(space, origin): int(count) for origin, space, count in reported})
            if counts != model.excluded(name, documents):
                yield f"{name} reports {counts}, but holds {model.excluded(name, documents)}"

    def may_have_lost(self, name):
        """Nobody can know whether an evicted region wrote what no other one was allowed to get."""
        others = set(self.running) - {name}
        return any(
            self.model.lets(origin, key_space, name)
            and not any(self.model.lets(origin, key_space, other) for other in others)
            for origin in self.model.evicted
            for key_space in KEY_SPACES
        )

    def remains(self):
        """Once all rules allow everything, every region gets it all, and no warning is left."""
        for name in self.running:
            if lacking := self.model.lacking(name, self.world.documents(name)):
                yield f"{name} still lacks {lacking}"
            if text := self.causes(name, "state_incomplete", "restricted_data_held", "no_route"):
                yield f"{name} still says: {text}"


@simulated
async def random_schedule(seed):
    await Schedule(seed).run()


def main():
    parser = argparse.ArgumentParser(description="Residency rules that change.")
    parser.add_argument("--schedules", type=int, default=40)
    parser.add_argument("--seed", type=int, default=0)
    options = parser.parse_args()
    failed_count = 0
    for seed in range(options.seed, options.seed + options.schedules):
        try:
            virtual_time.run(random_schedule(seed))
            sys.stdout.write(f"seed {seed}: passed\n")
        except AssertionError as error:
            failed_count += 1
            sys.stdout.write(f"seed {seed}: {error}\n")
    sys.stdout.write(f"{failed_count} of {options.schedules} schedules failed\n")
    sys.exit(bool(failed_count))


if __name__ == "__main__":
    main()
