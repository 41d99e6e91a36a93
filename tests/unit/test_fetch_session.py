"""What an incremental fetch names, and what a response that leaves partitions out proves."""

import pytest

from connectors.kafka.consumer.fetch_session import FetchSession
from connectors.kafka.protocol.fetch import FetchResponse, PartitionData, PartitionFetch
from connectors.topic_ids import NO_TOPIC_ID

TOPIC_ID = "ab" * 16
FETCHES = [PartitionFetch("t", number, TOPIC_ID, 0, 5, 0, 1_000) for number in range(10)]
AT_END = {fetch[:2]: PartitionData(0, 5, 5, [], b"", None) for fetch in FETCHES}


def request(session, fetches=FETCHES, *, in_order=False):
    return session.request(fetches, 0, 1_000, in_order=in_order)


@pytest.fixture
def session():
    session = FetchSession()
    assert request(session).session == (0, 0)
    with_records = {key: data._replace(records=b"batch") for key, data in AT_END.items()}
    session.complete(FetchResponse(0, 0, with_records, 7))
    return session


def test_only_changes_are_sent_and_the_rest_keeps_its_watermarks(session):
    moved = FETCHES[1]._replace(offset=6)
    sent = request(session, [moved, *FETCHES[2:]])
    assert (sent.session, sent.partitions, sent.forgotten) == ((7, 1), [moved], [FETCHES[0]])
    assert session.complete(FetchResponse(0, 0, {}, 7)) == dict([*AT_END.items()][1:])


def test_a_throttled_response_confirms_nothing(session):
    request(session)
    assert session.complete(FetchResponse(500, 0, {}, 7)) == {}
    assert request(session).session == (7, 2)


def test_watermarks_from_before_an_error_are_dropped(session):
    for partitions in ({("t", 0): PartitionData(6, -1, -1, [], b"", None)}, {}):
        request(session)
        completed = session.complete(FetchResponse(0, 0, partitions, 7))
    assert AT_END.keys() - completed.keys() == {("t", 0)}


@pytest.mark.parametrize(
    "response",
    [None, FetchResponse(0, 70, {}), FetchResponse(0, 0, {})],
    ids=["unanswered", "evicted", "closed"],
)
def test_a_lost_session_is_followed_by_a_full_fetch(session, response):
    request(session)
    assert response is None or session.complete(response) == {}
    sent = request(session)
    assert (sent.session[1], sent.partitions) == (0, FETCHES)


def test_an_order_needs_a_full_fetch(session):
    assert request(session, FETCHES[::-1], in_order=True).partitions == FETCHES[::-1]


def test_few_partitions_take_no_session():
    assert request(FetchSession(), FETCHES[:2]).session == (0, -1)


def test_a_recreated_topic_needs_a_full_fetch(session):
    fetches = [FETCHES[0]._replace(topic_id="cd" * 16), *FETCHES[1:]]
    assert request(session, fetches).partitions == fetches


def test_one_topic_without_an_id_makes_a_whole_session_go_by_name():
    session, fetches = FetchSession(), [*FETCHES, PartitionFetch("old", 0, NO_TOPIC_ID, 0, 5, 0, 1)]
    request(session, fetches)
    session.complete(FetchResponse(0, 0, {}, 7))
    unchanged = request(session, fetches)
    assert (unchanged.partitions, unchanged.prepare({1: (4, 18)}).API_VERSION) == ([], 11)
