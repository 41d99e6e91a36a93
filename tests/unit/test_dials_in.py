"""The mark `dials-in` in files and commands, and the messages that serve it."""

from dataclasses import replace

import pytest

from dwcp.config.region import parse_config
from schemas.addresses import DIALS_IN
from schemas.errors import (
    ConfigError,
    InvalidChangeError,
    PeerRefusedError,
    UnexpectedMessageError,
)
from schemas.levels import LOWEST_LEVEL
from streams.federation.peers import Peers
from tests.harness.sessions import established, tell
from transport.frame import Frame, FrameType
from transport.session.events import Called, TakesCalls, WelcomeRefused

TLS = {"tls": {"ca": "ca.pem", "cert": "hub.pem", "key": "hub.key"}}


@pytest.mark.parametrize("written", [DIALS_IN, [DIALS_IN]])
def test_the_mark_needs_tls(written):
    content = {"region": "hub", "peers": {"edge": written}}

    assert parse_config(content | {"link": TLS}).peer_addresses == {"edge": [DIALS_IN]}
    with pytest.raises(ConfigError, match=r"peers\.edge.*needs TLS"):
        parse_config(content | {"link": {"plain": True}})


@pytest.mark.parametrize("addresses", [[DIALS_IN, "edge:7400"], ["dials_in"], ["dial-in"]])
def test_it_stands_alone_and_a_misspelling_shows_it(addresses):
    with pytest.raises(ConfigError, match="or only dials-in"):
        parse_config({"region": "hub", "peers": {"edge": addresses}, "link": TLS})
    with pytest.raises(InvalidChangeError, match="or only dials-in"):
        Peers("hub", {}).joined("edge", addresses)


def test_a_join_without_an_address_marks_nobody():
    peers = Peers("hub", {"us": ["us:7400"]})
    with pytest.raises(InvalidChangeError):
        peers.joined("edge", [])
    peers.learn("us", peers.joined("us", []).to_json())
    peers.learn("edge", peers.joined("edge", [DIALS_IN]).to_json())

    assert peers.dialling_in == {"edge"}


def named_ends(**options):
    out, into = established(**options)
    out.identity = replace(out.identity, node_id="n1")
    return out, into


def test_both_ends_hear_each_others_messages():
    out, into = named_ends(is_encrypted=True)
    out.offer_calls()
    out.refuse_welcome(PeerRefusedError("region_log", "why"))
    into.ask_to_dial()
    into.ask_to_dial()

    assert tell(out, into) == [TakesCalls("n1"), WelcomeRefused("region_log", "why")]
    assert tell(into, out) == [Called(), Called()]


@pytest.mark.parametrize("is_old", [False, True], ids=["plain", "0.8.0"])
def test_other_sessions_neither_send_nor_take_them(is_old):
    out, into = named_ends(is_encrypted=is_old)
    if is_old:
        out.level = into.level = LOWEST_LEVEL
    out.offer_calls()
    out.refuse_welcome(PeerRefusedError("region_log", "why"))
    into.queue_frame(Frame(FrameType.CALL, b""))

    assert out.control_to_send() == b""
    with pytest.raises(UnexpectedMessageError, match="CALL"):
        tell(into, out)
