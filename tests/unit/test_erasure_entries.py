"""What a ledger keeps of a request to erase."""

import json

from streams.erasure.ages import Age, Judge
from streams.erasure.entries import Entry, Report, Request
from streams.erasure.subjects import Fingerprint

REGIONS = [f"region-{number}" for number in range(10)]
OFFSETS = dict.fromkeys(range(64), 10**9)
REQUEST = Request(
    id="1" * 32,
    subject=Fingerprint.of("patients/17", "2" * 32),
    region=REGIONS[0],
    made_ms=0,
    seen=dict.fromkeys(REGIONS, OFFSETS),
)


def carried_out_by(regions):
    entry = Entry(request=REQUEST)
    for region in regions:
        news = entry.reporting(region, Report(cuts=OFFSETS, is_carried_out=True))
        entry = entry.join(news, REGIONS[0])
    return entry


def test_an_entry_holds_one_offset_for_each_region_and_partition():
    for count in (0, 5, 10):
        stored = json.dumps(carried_out_by(REGIONS[:count]).to_json())
        assert stored.count(str(10**9)) == len(REGIONS) * len(OFFSETS)


def test_copies_agree_in_any_order_and_still_judge_a_silent_region_s_writes():
    early, late = carried_out_by([]), carried_out_by(REGIONS[:-1])

    joined = early.join(late, REGIONS[0])

    assert joined == late.join(early, REGIONS[0])
    for region in REGIONS:
        assert Judge([joined], 63).age(region, 10**9 - 1) is Age.STALE
