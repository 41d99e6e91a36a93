"""A user's Faust app that keeps merged state in a table."""

import os

from dwcp.faust import App

app = App("inventory", broker=os.environ["BROKER"], broker_session_timeout=10)
machines = app.entity_table("machines", partitions=4)
delivered = set()


@app.agent(app.merged_topic())
async def follow(entities):
    async for entity in entities:
        delivered.add(entity.entity_id)
        if entity.document is None:
            machines.pop(entity.entity_id, None)
        elif entity.entity_type == "machine":
            machines[entity.entity_id] = entity


@app.page("/machines/")
async def show(view, _request):
    table = {name: entity.document for name, entity in machines.items()}
    return view.json({"table": table, "delivered": sorted(delivered)})
