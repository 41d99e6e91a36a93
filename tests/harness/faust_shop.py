"""The app of `faust_workers`: counts orders exactly once, and keeps tables of merged state."""

import asyncio
import os
import signal
from pathlib import Path

from dwcp.faust import App, Change

NAME = os.environ["SHOP_NAME"]

app = App(
    NAME,
    broker=f"kafka://{os.environ['SHOP_BROKER']}",
    broker_session_timeout=6,
    broker_heartbeat_interval=0.5,
    producer_threaded="SHOP_THREADED" in os.environ,
)
entities = app.entity_table("entities")


@app.exactly_once(app.topic(NAME))
def count(order):
    yield Change(f"{NAME}-{order % 5}", add={"/count": 1, "/sum": order})


@app.agent(app.merged_topic())
async def follow(stream):
    async for entity in stream:
        if entity.document is None:
            entities.pop(entity.entity_id, None)
        elif "held" in entity.document:
            await store_when_released(entity, **entity.document["held"])
        else:
            entities[entity.entity_id] = entity


async def store_when_released(entity, change_count, receipt_topic):
    """Wait for SIGHUP, so that a test can take Kafka away inside an event."""
    released = asyncio.Event()
    app.loop.add_signal_handler(signal.SIGHUP, released.set)
    if not has_reached("stored"):  # a successor gets the event again
        reach("held")
        await released.wait()
    for _ in range(change_count):
        entities[entity.entity_id] = entity
    if receipt_topic:
        await app.send(receipt_topic, value=b"stored", value_serializer="raw")
    reach("stored")


def reach(step):
    Path(step).touch()


def has_reached(step):
    return Path(step).exists()
