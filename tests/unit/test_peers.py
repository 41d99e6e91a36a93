"""Who the other regions are, as the configuration and commands say."""

import pytest

from schemas.errors import InvalidChangeError
from streams.federation.peers import EVICTED, LEFT, Peer, Peers


def peers() -> Peers:
    return Peers("ams", {"iad": ["iad:1"], "sin": ["sin:1"]})


def test_what_commands_say_wins_over_the_configuration() -> None:
    known = peers()

    known.learn("iad", Peer(("iad:2",)).to_json())
    known.learn("sin", Peer(("sin:1",), LEFT).to_json())
    known.learn("gru", known.joined("gru", ["gru:1", "gru:2", "gru:1"]).to_json())

    assert known.linked == {"iad": Peer(("iad:2",)), "gru": Peer(("gru:1", "gru:2"))}
    assert known.left == {"sin"}
    assert known.members == {"iad", "sin", "gru"}


def test_an_evicted_region_never_joins_again_and_nobody_waits_for_it() -> None:
    known = peers()
    known.learn("iad", Peer(state=EVICTED).to_json())

    with pytest.raises(InvalidChangeError, match="under another name"):
        known.joined("iad", ["iad:1"])
    assert known.left == {"iad"}
    assert known.members == {"sin"}


@pytest.mark.parametrize(
    ("name", "addresses", "text"),
    [("ams", ["a:1"], "itself"), ("gru", [], "host:port"), ("gru", ["a:0"], "port 1 to 65535")],
)
def test_what_cannot_join_is_refused(name: str, addresses: list[str], text: str) -> None:
    with pytest.raises(InvalidChangeError, match=text):
        peers().joined(name, addresses)


def test_leaving_and_joining_admits_no_region_that_the_file_has_lost_since() -> None:
    before = peers()
    after = Peers("ams", {"sin": ["sin:1"]})

    after.learn("iad", before.joined("iad", []).to_json())

    assert after.linked.keys() == {"sin"}


def test_a_node_without_links_dials_no_stored_address_but_keeps_it() -> None:
    known = Peers("ams", {"iad": ["iad:1"]}, has_links=False)

    known.learn("gru", Peer(("gru:1",)).to_json())

    assert known.linked == {"iad": Peer(), "gru": Peer()}
    assert known.joined("gru", []) == Peer(("gru:1",))


@pytest.mark.parametrize(
    ("name", "addresses", "text"),
    [("gru", [], "does not list"), ("iad", ["a:1"], "give none"), ("sin", [], "evicted")],
)
def test_what_cannot_return_to_the_file_is_refused(name, addresses, text) -> None:
    known = peers()
    known.learn("sin", Peer(state=EVICTED).to_json())

    with pytest.raises(InvalidChangeError, match=text):
        known.joined_from_file(name, addresses)


def test_a_stored_copy_of_the_files_addresses_does_not_override_the_file() -> None:
    known = Peers("ams", {"iad": ["new:1"]})

    known.learn("iad", {"addresses": ["old:1"], "state": "linked", "is_copy": True})

    assert known.known["iad"].addresses == ("new:1",)
