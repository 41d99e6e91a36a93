"""Which progress of a target confirms an append to a service log."""

from schemas.registry import encode_event
from streams.service_logs.progress import Progress
from streams.service_logs.records import parse
from streams.service_logs.topic_reader import TopicReader


def test_a_target_that_lacks_one_entry_does_not_confirm_it():
    origin = TopicReader()
    entries = [{"term": 1, "index": index, "data": b"x"} for index in (1, 2, 3)]
    batch = {"log": "raft", "leader_term": 1, "entries": entries}
    origin.apply(parse(encode_event("ServiceLogBatch", batch)), 0)
    history = origin.history
    goal = Progress.of(history, 2)

    confirms = [Progress.of(history, index).covers(goal, history) for index in (1, 2, 3)]

    assert confirms == [False, True, True]
