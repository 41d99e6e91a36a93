"""Nodes of one name tell each other apart."""

from streams.ownership.assignment import Member, Owner, decode_assignment, encode_owners
from streams.ownership.namesakes import describe, distinct_name
from streams.web.server.forwarding import Forwarder, Neighbours
from transport.messages import REQUIRED
from transport.session.events import CertifiedPeer, Identity
from transport.session.handshake import broken_rule

FIRST = Owner("a-1", "http://127.0.0.1:6066")
SECOND = Owner("a-1", "http://127.0.0.1:6067")
OTHER = Owner("a-2", "http://127.0.0.1:6068")


def namesakes(*owners):
    members = {str(id_): Member(*owner, frozenset()) for id_, owner in enumerate(owners)}
    return decode_assignment(encode_owners(members, dict.fromkeys(members, ())), ()).namesakes


def test_only_namesakes_get_a_suffix_and_a_warning():
    assert namesakes(FIRST, OTHER) == ()
    found = namesakes(FIRST, OTHER, SECOND)
    assert distinct_name(OTHER, "host", found) == "a-2"
    assert distinct_name(FIRST, "host", found) != distinct_name(SECOND, "host", found)
    (text,) = describe(found)
    assert text.endswith(f"a-1 ({FIRST.url}, {SECOND.url}): give each its own `node`")


def test_one_file_on_two_hosts_also_lacks_addresses():
    found = namesakes(FIRST, FIRST)
    assert distinct_name(FIRST, "one", found) != distinct_name(FIRST, "two", found)
    assert "web.advertise" in describe(found)[0]


def test_a_certificate_covers_only_its_own_name_with_a_suffix():
    hello = {"cluster_id": "c", "region": "a", "target_region": "b", "partition_count": 1}
    hello |= {"protocol_min": 1, "protocol_max": 2, "capabilities": REQUIRED}

    def is_admitted(node):
        listener = Identity("c", "b", "b-1", "", 1, listed=frozenset("a"))
        return not broken_rule(listener, hello | {"node": node}, CertifiedPeer("c", "a", "a-1"))

    assert is_admitted(distinct_name(FIRST, "host", [FIRST, SECOND]))
    assert not any(map(is_admitted, ["a-10", "a-2~0", "a-2~a-1"]))


def test_requests_are_forwarded_to_a_namesake():
    forwarder = Forwarder(Neighbours(FIRST.node, lambda: {0: FIRST, 1: SECOND}, url=FIRST.url))
    assert [forwarder.owner_of(0), forwarder.owner_of(1)] == ["", SECOND.url]
