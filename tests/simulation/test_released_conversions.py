"""What released nodes made of the records that need a conversion stays as it was."""

import json

from connectors.log import NewRecord, RecordRange
from schemas.amendments import SWITCH
from schemas.field_writes import add_to_field
from streams import topics
from streams.state.admin.operators import skip_record
from streams.state.records.replication import replica_records
from tests.harness.conversions import Origin, exact, faust_json, framed
from tests.harness.events import event
from tests.harness.partitions import DrivenManager
from tests.harness.releases import SECOND
from tests.harness.reviewed_regions import avro_change
from tests.harness.upgrade.recorded import RECORDINGS, as_bytes

ADD = add_to_field("/n", 1)


async def converted(*values):
    ams = Origin()
    await ams.start()
    ams.append(*values)
    await ams.fold()
    return ams


def copies(ams):
    """Return the replica topic of a peer; a released sender leaves no original out."""
    records = ams.records()
    part = RecordRange(0, 0, records[-1].offset + 1, records)
    peer = Origin()
    for record in replica_records("ams", part, {0: 0}):
        peer.cluster.append(topics.REPLICA, 0, record)
    return peer


async def test_originals_that_a_release_has_sent_change_nothing_here():
    ams = await converted(framed(ADD), exact(ADD), faust_json(add={"/n": 1}))
    peer = copies(ams)
    iad = DrivenManager("iad", 1, peer.log)

    await iad.recover_all()

    assert (
        iad.view.store.partitions[0].fingerprint == ams.manager.view.store.partitions[0].fingerprint
    )
    assert (iad.pauses, iad.letters.written) == ({}, {})
    assert [record.value for record in peer.records()] == [SWITCH]


async def test_what_a_release_refused_stays_refused_and_what_it_waited_for_is_applied():
    ams = Origin(is_switched=False)
    ams.append(framed(ADD), faust_json(add={"/n": 1}))
    skipped = ams.append(exact(ADD))
    await skip_record(ams.log, 0, skipped)
    ams.append(exact(add_to_field("/n", 10)), framed(add_to_field("/n", 100)))
    stored = json.loads((RECORDINGS / SECOND / "letters.json").read_text())  # of the first three
    letters = [NewRecord(as_bytes(key), as_bytes(value)) for key, value in stored.items()]
    await ams.log.append(topics.DEADLETTER, 0, letters)

    await ams.start()

    assert ams.document == {"n": 110}
    assert len(ams.records(topics.DEADLETTER)) == 3


async def test_before_the_switch_a_lifetime_is_rejected_as_a_release_does():
    changes = [{"add": {"/n": 1}}, {"add": {"/n": 5}, "ttl_s": 9}, {"document": {}, "ttl_s": 9}]
    as_json = b'{"entity": "e", "document": {}, "ttl_s": 9}'
    ams = Origin(is_switched=False)
    ams.append(*(event(avro_change("ams", one | {"entity": "e"})) for one in changes), as_json)

    await ams.start()

    assert ams.document == {"n": 1}
    # As 0.1.0 and 0.2.0 folded this log.
    assert ams.manager.view.store.partitions[0].fingerprint == 12676758409502313033
    assert [record.key for record in ams.records(topics.DEADLETTER)] == [
        b"dwcp.state/0/1/0",
        b"dwcp.state/0/2/0",
        b"dwcp.state/0/3/-1",
    ]
