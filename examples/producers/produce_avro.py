"""Write a state change as Avro, with avro-python3 and confluent-kafka.

    python produce_avro.py 127.0.0.1:9092 eu-west vm-17 on

The schema is the exact version, in which integers stay integers and a float is `{"double": 0.25}`.
Its binary encoding is that of version 2, so the record takes that version's fingerprint, and every
release applies it without conversion.
"""

import io
import sys
import uuid
from importlib import resources

import avro.io
import avro.schema
from avro.schemanormalization import Fingerprint, ToParsingCanonicalForm
from confluent_kafka import Producer

bootstrap, region, entity, power = sys.argv[1:]
folder = resources.files("schemas") / "avro"  # installed with dwcp; or copy these two files
exact = avro.schema.parse((folder / "exact" / "StateChange.avsc").read_text())
version_2 = avro.schema.parse((folder / "history" / "StateChange.2.avsc").read_text())

change = {
    "change_id": f"example/{uuid.uuid4()}",
    "entity_id": entity,
    "entity_type": "vm",
    "key_space": "default",
    "operation": "patch",
    "deltas": [
        {"path": "/power", "operation": "set", "value": power},
        {"path": "/cpus", "operation": "set", "value": 4},
        {"path": "/load", "operation": "set", "value": {"double": 0.25}},
        {"path": "/restarts", "operation": "add", "value": 1},
    ],
    "origin_region": region,
    "seen": [],
}
value = io.BytesIO()
value.write(b"\xc3\x01" + Fingerprint(ToParsingCanonicalForm(version_2), "CRC-64-AVRO"))
avro.io.DatumWriter(exact).write(change, avro.io.BinaryEncoder(value))

settings = {"partitioner": "murmur2_random", "enable.idempotence": True}
producer = Producer({"bootstrap.servers": bootstrap, **settings})
producer.produce("dwcp.state", value.getvalue(), entity.encode())
assert producer.flush(30) == 0, "Kafka did not take it"
