"""The judge of documents notices each kind of fault, and allows a reader to miss states."""

import pytest

from tests.harness.oracles.document_history import DocumentJudge, Reader

READER = Reader("a", "read")


@pytest.fixture
def judge():
    judge = DocumentJudge()
    refused = {"patch": {"/x": 1, "/n/y": 1}}
    for change in ({"add": {"/n": 1}}, {"document": {"n": 50}}, refused, {"add": {"/n": 2}}):
        judge.histories["vm"].write("a", change)
    return judge


@pytest.mark.parametrize(
    ("documents", "faults"),
    [
        ([None, {"n": 1}, {"n": 1}, {"n": 52}], []),
        ([{"n": 51}], ["never written: read"]),
        ([{"n": True}], ["never written: read"]),
        ([{"n": 50, "x": 1}], ["never written: read"]),
        ([{"n": 50}, {"n": 1}], ["went back: read"]),
        ([{"n": 1}, None], ["went back: read"]),
    ],
)
def test_a_reader_gets_states_in_order(judge, documents, faults):
    for document in documents:
        judge.see(READER, "vm", document)

    assert [*judge.wrong] == faults
    assert judge.is_current(READER, "vm") == (not faults)


def test_a_token_demands_its_write(judge):
    judge.see(READER, "vm", {"n": 1}, token_step=2)

    assert judge.wrong == {"older than its token: read": 1}


def test_a_query_may_leave_out_only_what_does_not_match(judge):
    reader = Reader("a", "query", ("n", 52))
    for document in (None, {"n": 50}, {"n": 52}, None):
        judge.see(reader, "vm", document)

    assert judge.wrong == {"never written: query": 1, "went back: query": 1}
