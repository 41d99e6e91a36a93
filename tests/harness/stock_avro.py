"""A service that writes and reads state with confluent-kafka's Avro classes at their defaults.

It imports nothing of the harness, so a test may copy it into a project of its own.
"""

import time
import uuid
from importlib.resources import files

from confluent_kafka import DeserializingConsumer, SerializingProducer
from confluent_kafka.schema_registry import SchemaRegistryClient
from confluent_kafka.schema_registry.avro import AvroDeserializer, AvroSerializer

TIMEOUT_S = 60


def put(region, bootstrap, registry_url, entity, document):
    schema = (files("schemas") / "avro/history/StateChange.2.avsc").read_text()
    change = {"change_id": uuid.uuid4().hex, "entity_id": entity, "entity_type": "vm"}
    change |= {"operation": "put", "document": document, "origin_region": region}
    with SchemaRegistryClient({"url": registry_url}) as registry:
        serializer = AvroSerializer(registry, schema)
        settings = {"bootstrap.servers": bootstrap, "value.serializer": serializer}
        producer = SerializingProducer(settings)
        producer.produce("dwcp.state", entity, change)
        assert producer.flush(TIMEOUT_S) == 0


def merged_document(bootstrap, registry_url, entity):
    """Return the entity's first document in dwcp.merged."""
    settings = {"bootstrap.servers": bootstrap, "group.id": uuid.uuid4().hex}
    settings["auto.offset.reset"] = "earliest"
    deadline_s = time.monotonic() + TIMEOUT_S
    with SchemaRegistryClient({"url": registry_url}) as registry:
        settings["value.deserializer"] = AvroDeserializer(registry)
        consumer = DeserializingConsumer(settings)
        try:
            consumer.subscribe(["dwcp.merged"])
            while time.monotonic() < deadline_s:
                record = consumer.poll(0.2)
                if record is not None and record.key() == entity.encode():
                    return record.value()["document"]
        finally:
            consumer.close()
    raise TimeoutError(f"{entity} is not in dwcp.merged")
