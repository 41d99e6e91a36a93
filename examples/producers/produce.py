"""Write a state change with confluent-kafka.

    python produce.py 127.0.0.1:9092 vm-17 on

Any Kafka client will do. The record is JSON, and its key is the entity's id. Java's partitioner,
murmur2, keeps the change in order with the entity's other writers, and saves rerouting it.
"""

import json
import sys

from confluent_kafka import Producer

bootstrap, entity, power = sys.argv[1:]
settings = {"partitioner": "murmur2_random", "enable.idempotence": True}
producer = Producer({"bootstrap.servers": bootstrap, **settings})
change = {"entity": entity, "type": "vm", "document": {"power": power}}
producer.produce("dwcp.state", json.dumps(change).encode(), entity.encode())
assert producer.flush(30) == 0, "Kafka did not take it"
