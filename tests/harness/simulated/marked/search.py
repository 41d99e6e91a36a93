"""Finds marks in topics and answers, however they are encoded."""

import base64
import json
import re
import zlib
from collections import Counter, defaultdict
from typing import NamedTuple

from cryptography.hazmat.primitives.ciphers.aead import AESGCM

from schemas.registry import decode_event
from streams.links.baselines import Directory
from tests.harness.oracles.marks import MARK

_JWE = re.compile(rb"eyJhbGciOiJkaXIi[\w-]*\.\.[\w-]{16}\.[\w-]*\.[\w-]{22}")
_BASE64 = re.compile(rb"[A-Za-z0-9+/]{9,}")


class Sighting(NamedTuple):
    """A mark, and the id of the key that encrypts it there, if any."""

    mark: str
    key_id: str = ""


class Search:
    """It keeps every key that any region has ever stored, so no erasure hides a leak from it.

    Attributes:
        seen: By region and topic, all that `new_sightings` has found.
    """

    def __init__(self, world, master_keys_path):
        self._world = world
        masters = json.loads(master_keys_path.read_text())["keys"]
        self._secrets = {key["kid"]: _from_base64(key["k"].encode()) for key in masters}
        self._offsets = Counter()
        self._baselines = defaultdict(lambda: Directory(1 << 30))
        self.seen = defaultdict(lambda: defaultdict(set))

    def sightings(self, data):
        found = {Sighting(mark.decode()) for mark in MARK.findall(data)}
        for token in _JWE.findall(data):
            key_id, text = self._decrypt(token)
            found |= {Sighting(mark.decode(), key_id) for mark in MARK.findall(text)}
        for text in _BASE64.findall(_JWE.sub(b"", data)):
            for start in range(4):  # other letters may precede it
                found |= {Sighting(m.decode()) for m in MARK.findall(_from_base64(text[start:]))}
        return found

    def new_sightings(self):
        """Return region, topic and sighting of what was stored since the last call."""
        records = [(r.name, *found) for r in self._world for found in self._new_records(r)]
        for _, topic, record in records:
            if _holds_keys(topic) and _JWE.fullmatch(record.value or b""):
                content = json.loads(self._decrypt(record.value)[1])
                self._secrets[record.key.decode()] = base64.b64decode(content["secret"])
        found = []
        for region, topic, record in records:
            parts = [record.key, record.value, *(value for _, value in record.headers)]
            if topic == "dwcp.baselines" and record.value:
                parts[1] = _JWE.sub(b"", record.value)  # compression leaves shreds of tokens
                parts.append(self._baseline(region, record.value))
            new = self.sightings(b"\n".join(filter(None, parts))) - self.seen[region][topic]
            self.seen[region][topic] |= new
            found += [(region, topic, sighting) for sighting in sorted(new)]
        return found

    def marks_in(self, region):
        return {sighting.mark for found in self.seen[region].values() for sighting in found}

    def _new_records(self, region):
        """Aborted records count too, since they are on the brokers' disks."""
        cluster = region.cluster
        for topic in cluster.topics():
            for partition, (_, end) in enumerate(cluster.offsets(topic)):
                place = (region.name, cluster.topic_id(topic), partition)
                start, self._offsets[place] = self._offsets[place], end
                records = cluster.read_uncommitted((topic, partition)) if start < end else ()
                yield from ((topic, record) for record in records if record.offset >= start)

    def _baseline(self, region, value):
        _, record = decode_event(value)
        self._baselines[region].take(record)
        return self._baselines[region].content(int.from_bytes(record["name"]))

    def _decrypt(self, token):
        header, _, iv, sealed, tag = token.split(b".")
        key_id = json.loads(_from_base64(header))["kid"]
        sealed = _from_base64(sealed) + _from_base64(tag)
        packed = AESGCM(self._secrets[key_id]).decrypt(_from_base64(iv), sealed, header)
        return key_id, zlib.decompress(packed, -zlib.MAX_WBITS)


def stored_keys(region):
    """Return the topics that would still hold each encryption key after compaction."""
    topics_by_key = defaultdict(list)
    for topic in filter(_holds_keys, region.cluster.topics()):
        records = region.cluster.read(topic, 0, *region.cluster.offsets(topic)[0]).records
        for key_id, value in {record.key: record.value for record in records}.items():
            if _JWE.fullmatch(value or b""):
                topics_by_key[key_id.decode()].append(topic)
    return topics_by_key


def destroyed_keys(region):
    """Return the keys that a region's own topic calls destroyed, which outweighs any copy."""
    records = region.cluster.read("dwcp.keys", 0, *region.cluster.offsets("dwcp.keys")[0]).records
    last_values = {record.key.decode(): record.value for record in records}
    return {key_id for key_id, value in last_values.items() if value == b"destroyed"}


def _holds_keys(topic):
    return topic.endswith("dwcp.keys")


def _from_base64(text):
    whole = text[:-1] if len(text) % 4 == 1 else text
    return base64.urlsafe_b64decode(whole + b"===")
