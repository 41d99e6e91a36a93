"""Loads the clusters and answers that `record.py` got from a release; bytes are Latin-1 text."""

import gzip
import json
import time
from unittest.mock import patch

from connectors.acls import Acl, Resource
from connectors.log import NewRecord, TopicSpec
from connectors.memory import MemoryLog
from tests.harness.releases import PREVIOUS
from tests.harness.repository import ROOT
from tests.harness.waiting import pause_s

RECORDINGS = ROOT / "tests/unit/formats"


def as_bytes(text):
    return None if text is None else text.encode("latin-1")


def released_answers():
    """Return the texts of the last release's records of HTTP answers, by their names."""
    return json.loads(gzip.decompress((RECORDINGS / PREVIOUS / "answers.json.gz").read_bytes()))


async def load_cluster(cluster, release, name):
    """Fill a cluster, and let virtual time pass up to the moment of the recording."""
    end_offsets = {}
    for line in (RECORDINGS / release / f"{name}.jsonl").read_text().splitlines():
        match json.loads(line):
            case ["cluster", cluster_id, written_s]:
                cluster.cluster_id = cluster_id
                await pause_s(max(0, written_s - time.time()))
            case ["topic", topic, ends, settings]:
                cluster.create(TopicSpec(topic, len(ends), settings=settings))
                end_offsets[topic] = ends
            case ["record", topic, partition, offset, time_ms, key, value, headers]:
                _add_markers(cluster, topic, partition, offset)
                headers = tuple((header, as_bytes(text)) for header, text in headers)
                with patch.object(cluster, "_wall_ms", return_value=time_ms):
                    record = NewRecord(as_bytes(key), as_bytes(value), headers)
                    cluster.append(topic, partition, record)
            case ["id", topic, topic_id]:
                cluster._ids[topic] = int(topic_id, 16)
                cluster._last_id = max(cluster._last_id, cluster._ids[topic])
            case ["start", topic, partition, offset]:
                _add_markers(cluster, topic, partition, offset)
                cluster.truncate(topic, partition, offset)
            case ["acl", resource, *fields]:
                await MemoryLog(cluster).change_acls([Acl(Resource(resource), *fields)], [])
            case ["offset", group, topic, partition, offset, metadata]:
                cluster.group_offsets.setdefault(group, {})[topic, partition] = offset
                cluster.group_metadata[group, (topic, partition)] = metadata
    _fill_to_ends(cluster, end_offsets)


def _fill_to_ends(cluster, end_offsets):
    for topic, ends in end_offsets.items():
        for partition, end in enumerate(ends):
            _add_markers(cluster, topic, partition, end)


def _add_markers(cluster, topic, partition, end):
    while cluster.offsets(topic)[partition][1] < end:
        cluster.append(topic, partition, NewRecord(None, None), is_aborted=True)
