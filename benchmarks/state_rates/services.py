"""The rivals that keep running, so that their CPU can be measured from outside.

    python services.py relay|quix SOURCE TARGET TOPIC
    python services.py http BOOTSTRAP PORT TOPIC

The relay and Quix Streams copy TOPIC to TOPIC.out. Quix Streams also keeps a table in RocksDB, and
commits exactly once every 0.1 s. The HTTP floor appends each request's body with aiokafka.
This file also runs in Quix Streams' environment, so it imports nothing of DWCP.
"""

import asyncio
import sys
import tempfile
import warnings
from typing import Any

from confluent_kafka import Consumer, Producer
from readers import store  # type: ignore[import-not-found] # the script beside this one


def relay(source: str, target: str, topic: str) -> None:
    """Copy records from one cluster to another, at least once."""
    settings = {"group.id": topic, "auto.offset.reset": "earliest"}
    consumer = Consumer({"bootstrap.servers": source, **settings})
    producer = Producer({"bootstrap.servers": target})
    consumer.subscribe([topic])
    while True:
        if (record := consumer.poll(1.0)) is not None and record.error() is None:
            producer.produce(f"{topic}.out", record.value(), record.key())
        producer.poll(0)


def quix(bootstrap: str, _target: str, topic: str) -> None:
    """Fill Quix Streams' state, and pass each record on in the same cluster."""
    with warnings.catch_warnings(record=True):  # its dependencies' deprecations
        from quixstreams import Application  # noqa: PLC0415 - only its own environment has it

    def update(value: bytes, state: Any) -> None:
        store(value, state.get, state.set)

    with tempfile.TemporaryDirectory(prefix="dwcp-quix-") as folder:
        app = Application(
            bootstrap,
            consumer_group=topic,
            auto_offset_reset="earliest",
            commit_interval=0.1,
            processing_guarantee="exactly-once",
            state_dir=folder,
            loglevel="WARNING",
        )
        changes = app.dataframe(app.topic(topic, value_deserializer="bytes"))
        output = app.topic(f"{topic}.out", value_serializer="bytes")
        changes.update(update, stateful=True).to_topic(output)
        app.run()


def http(bootstrap: str, port: str, topic: str) -> None:
    """Answer `POST /state` once Kafka has its body."""
    import uvloop  # noqa: PLC0415 - Quix Streams' environment has none of them
    from aiohttp import web  # noqa: PLC0415
    from aiokafka import AIOKafkaProducer  # noqa: PLC0415

    async def serve() -> None:
        async def post(request: web.Request) -> web.Response:
            stored = await producer.send_and_wait(topic, await request.read())
            return web.json_response({"offset": stored.offset})

        async with AIOKafkaProducer(bootstrap_servers=bootstrap, acks="all") as producer:
            app = web.Application()
            app.router.add_post("/state", post)
            runner = web.AppRunner(app, access_log=None)
            await runner.setup()
            await web.TCPSite(runner, "127.0.0.1", int(port)).start()
            await asyncio.Event().wait()

    uvloop.run(serve())


if __name__ == "__main__":
    {"relay": relay, "quix": quix, "http": http}[sys.argv[1]](*sys.argv[2:])
