"""Simulated regions that hold a subject, for the tests of erasures."""

import asyncio
import contextlib

import pytest

from tests.harness.simulated.nodes.seams import Timers
from tests.harness.web_node import web_world

ANN = "patients/17"
OLD = {"name": "Ann Old"}
NEW = {"name": "Ann New"}
LONG = pytest.mark.long("the other parameters, and simulation/test_erasure_model.py")


@contextlib.asynccontextmanager
async def regions(names, *, edges=None, node_count=1, own=(), logged=(), **sections):
    """`logged` has the changes that some regions have made under merge rules 1."""
    options = {"edges": edges, "node_count": node_count, "rare": Timers.BESIDE_STATE}
    async with web_world(list(names), **options) as world:
        for region in world:
            region.configure(state={"partition_count": 2})
            region.configure(**sections)
            region.configure(**dict(own).get(region.name, {}))
        for name, changes in dict(logged).items():
            await world[name].log_before_switch(*changes)
        await world.start()
        await asyncio.sleep(3)
        yield world


async def write(region, entity=ANN, **change):
    await region.node.write({"entity": entity, **change})


async def documents(world, entity=ANN):
    await asyncio.sleep(1)
    return [await region.document(entity) for region in world if region.nodes]


def isolate(world, name):
    for other in world.regions.keys() - {name}:
        world.cut(name, other)
