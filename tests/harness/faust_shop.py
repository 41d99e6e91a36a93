"""The app of `faust_workers`: counts orders exactly once, and keeps tables of merged state."""

import os

from dwcp.faust import App, Change

NAME = os.environ["SHOP_NAME"]

app = App(
    NAME,
    broker=f"kafka://{os.environ['SHOP_BROKER']}",
    broker_session_timeout=6,
    broker_heartbeat_interval=0.5,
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
        else:
            entities[entity.entity_id] = entity
