"""Produces each line of its input, a key and a value with a tab between, at a client's defaults."""

import asyncio
import sys


def with_confluent_kafka(bootstrap):
    from confluent_kafka import Producer  # noqa: PLC0415 - each process needs only one client

    producer, errors = Producer({"bootstrap.servers": bootstrap}), []
    for line in sys.stdin.buffer:
        key, value = line.rstrip().split(b"\t")
        producer.produce("dwcp.state", value, key, on_delivery=lambda e, _: errors.append(e))
    assert producer.flush(60) == 0
    assert not any(errors), errors


async def with_aiokafka(bootstrap):
    from aiokafka import AIOKafkaProducer  # noqa: PLC0415 - likewise

    async with AIOKafkaProducer(bootstrap_servers=bootstrap) as producer:
        while line := await asyncio.to_thread(sys.stdin.buffer.readline):
            key, value = line.rstrip().split(b"\t")
            await producer.send_and_wait("dwcp.state", value, key)


if __name__ == "__main__":
    if sys.argv[1] == "aiokafka":
        asyncio.run(with_aiokafka(sys.argv[2]))
    else:
        with_confluent_kafka(sys.argv[2])
