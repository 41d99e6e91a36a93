"""Nobody who was not let in reads or writes anything, and others are served meanwhile.

Each attack ends with a named error here and, where the attacker could be a peer that was set up
wrongly, with a named error there; all the while an honest peer's link stands and its records
arrive.
"""

import asyncio
import contextlib
import random
import ssl
import time
from collections.abc import AsyncIterator, Callable
from dataclasses import replace
from pathlib import Path

import pytest

from streams import topics
from streams.links.io.listener import LinkListener
from tests.harness.certs import CLUSTER, Certificates, expire
from tests.harness.faults.attacks import drip, said_by, silent, trusting
from tests.harness.faults.proxy import proxy_to
from tests.harness.links import PATIENT, WAIT_S, Link, Region, arrived, has_all, hello, shipping
from tests.harness.waiting import until
from transport.aio.connection import dial
from transport.aio.listener import HALF_OPEN_MAX
from transport.aio.tls import LinkTls
from transport.frame import Frame, FrameType, encode_frame
from transport.session.outbound import OutboundSession


class Target:
    """A listening region, and an honest peer whose link to it stands."""

    def __init__(self, iad: Region, ams: Region, receiver: LinkListener, link: Link) -> None:
        self.iad, self.ams, self.receiver, self.link = iad, ams, receiver, link

    @property
    def address(self) -> str:
        return self.iad.address

    def count(self) -> int:
        return self.receiver._listener.open_count

    async def is_unharmed(self) -> None:
        """Check that the honest peer noticed nothing, and nobody else wrote."""
        await self.ams.produce(10)
        await arrived(self.iad, self.ams)
        assert (self.link.status.state, self.link.status.sessions) == ("up", 1)
        assert set(self.receiver.status) == {("ams", "ams-1")}

    async def shorten_handshakes(self, timeout_s: float) -> None:
        """From when the honest peer has all its connections."""
        await self.is_unharmed()
        self.receiver._listener._timeout_s = timeout_s

    async def has_refused(self, *reasons: str) -> None:
        """Wait until exactly these reasons have been given."""
        await until(lambda: set(self.receiver.refused) == set(reasons), WAIT_S, f"{reasons}")
        await self.is_unharmed()


@pytest.fixture
def certificates(tmp_path: Path) -> Certificates:
    return Certificates(tmp_path)


def region(name: str, tls: LinkTls | None) -> Region:
    made = Region(name)
    made.tls = tls
    return made


@pytest.fixture
async def target(certificates: Certificates) -> AsyncIterator[Target]:
    iad, ams = (region(name, certificates.tls(name)) for name in ("iad", "ams"))
    async with iad.listening() as receiver:
        async with shipping(ams, "iad", iad.address) as link:
            await link.up()
            yield Target(iad, ams, receiver, link)
        await until(
            lambda: receiver._listener.open_count == 0, WAIT_S, "the end of all connections"
        )


async def error_of(source: Region, address: str, target: str = "iad") -> str:
    """Return what a sender says of its link."""
    async with shipping(source, target, address) as link:
        await until(lambda: link.status.state == "refused", WAIT_S, "the refusal")
        assert link.status.sessions == 0
        return link.status.error


async def test_a_certificate_of_an_authority_that_we_do_not_trust(
    target: Target, certificates: Certificates
) -> None:
    fra = region("fra", certificates.tls("fra", certificates.stranger()))

    assert (await error_of(fra, target.address)).startswith("UntrustedCertificate: ")
    await target.has_refused("UntrustedCertificate")


async def test_an_expired_certificate(
    target: Target, certificates: Certificates, monkeypatch: pytest.MonkeyPatch
) -> None:
    expire(monkeypatch)
    fra = region("fra", certificates.tls("fra"))

    assert (await error_of(fra, target.address)).startswith("CertificateExpired: ")
    await target.has_refused("CertificateExpired")


async def test_a_good_certificate_of_another_region_than_the_caller_says(
    target: Target, certificates: Certificates
) -> None:
    """It wants to write as ams, whose records stand in our topic already."""
    thief = region("ams", certificates.tls("fra"))
    await thief.produce(50)

    assert (await error_of(thief, target.address)).startswith("PeerRefused: certificate: ")
    await target.has_refused("PeerRefused")


async def test_a_good_certificate_of_another_node_than_the_caller_says(
    target: Target, certificates: Certificates
) -> None:
    path = certificates.authority.issue("fra", "fra-2").path
    files = replace(certificates.files("fra"), cert=path, key=path.with_suffix(".key"))
    fra = region("fra", LinkTls(files, CLUSTER, "fra"))  # it calls itself fra-1

    assert (await error_of(fra, target.address)).startswith("PeerRefused: certificate: ")
    await target.has_refused("PeerRefused")


async def test_a_good_certificate_of_another_federation_under_an_authority_that_we_trust(
    target: Target, certificates: Certificates
) -> None:
    other = certificates.stranger("other", cluster="other")
    ca = certificates.authority.ca_path
    ca.write_bytes(ca.read_bytes() + other.ca_path.read_bytes())
    fra = region("fra", LinkTls(certificates.files("fra", other), "other", "fra"))

    # Both refuse: the dialler hangs up first.
    assert (await error_of(fra, target.address)).startswith("WrongIdentity: ")
    assert await said_by(target.address, b"", trusting(certificates.files("fra", other))) == b""
    await target.has_refused("WrongIdentity")


async def test_no_certificate(target: Target, certificates: Certificates) -> None:
    context = trusting(certificates.files("fra"), shows_certificate=False)

    assert await said_by(target.address, hello(Region("fra")), context) == b""
    await target.has_refused("NoCertificate")


async def test_a_plain_caller_at_an_encrypted_listener(target: Target) -> None:
    assert (await error_of(Region("fra"), target.address)).startswith("UnexpectedTls: ")
    await target.has_refused("NotTls")


async def test_an_encrypted_caller_at_a_plain_listener(certificates: Certificates) -> None:
    iad, fra = Region("iad"), region("fra", certificates.tls("fra"))
    async with iad.listening() as receiver:
        assert (await error_of(fra, iad.address)).startswith("NotTls: ")
        await until(lambda: receiver.refused == {"UnexpectedTls": 1}, WAIT_S, "the refusal")


LISTENERS: dict[str, tuple[Callable[[Certificates], LinkTls], str]] = {
    "another region": (lambda c: c.tls("fra"), "WrongIdentity"),
    "a stranger": (lambda c: c.tls("iad", c.stranger()), "UntrustedCertificate"),
}


@pytest.mark.parametrize("case", LISTENERS)
async def test_whoever_answers_at_a_peer_s_address_has_to_be_that_peer(
    case: str, certificates: Certificates
) -> None:
    """Its name is hijacked, or its address was given to another: it gets not one byte of ours."""
    make, reason = LISTENERS[case]
    impostor, ams = region("iad", make(certificates)), region("ams", certificates.tls("ams"))
    await ams.produce(10)
    async with impostor.listening() as receiver:
        assert (await error_of(ams, impostor.address)).startswith(f"{reason}: ")

        assert receiver.status == {}
    assert impostor.count(topics.REPLICA) == 0


async def test_a_peer_whose_certificate_has_expired_gets_nothing_either(
    certificates: Certificates, monkeypatch: pytest.MonkeyPatch
) -> None:
    ams = region("ams", certificates.tls("ams"))
    with monkeypatch.context() as patch:
        expire(patch)
        iad = region("iad", certificates.tls("iad"))
    async with iad.listening():
        assert (await error_of(ams, iad.address)).startswith("CertificateExpired: ")


async def test_replayed_bytes_of_a_whole_session_open_nothing(target: Target) -> None:
    """TLS' own protection: without the keys nobody can finish a handshake that was heard."""
    await target.link.cut()
    async with proxy_to(target.address) as proxy:
        recorded = proxy.record()
        async with shipping(target.ams, "iad", proxy.address) as heard:
            await target.ams.produce(20)
            await until(has_all(target.iad, target.ams), WAIT_S, "the session that is heard")
            assert heard.status.sessions == 1
    async with shipping(target.ams, "iad", target.address) as target.link:
        await target.link.up()
        assert len(recorded) == 2
        for said in recorded.values():
            assert len(said) > 500
            answer = await said_by(target.address, bytes(said))
            assert len(answer) < 5_000  # our half of a handshake, and an alert

        await until(lambda: target.receiver.refused.total() >= 2, WAIT_S, "the refusals")
        assert target.receiver.refused.total() == 2
        assert set(target.receiver.refused) <= {"Tls", "UntrustedCertificate"}
        await target.is_unharmed()


async def test_a_replayed_hello_is_worth_what_its_sender_s_certificate_is(
    target: Target, certificates: Certificates
) -> None:
    """Fra has read it somewhere and says it, letter by letter, under its own certificate."""
    context = trusting(certificates.files("fra"))
    answer = await said_by(target.address, hello(target.ams), context)

    assert b"certificate" in answer
    await target.has_refused("PeerRefused")


async def test_a_stolen_token_does_not_let_another_region_write(
    target: Target, certificates: Certificates
) -> None:
    """The token travels encrypted; even so a data connection must be of the session's region."""
    bea = region("bea", certificates.tls("bea"))
    wire = await dial(target.address, WAIT_S, bea.tls, "iad")
    session = OutboundSession(bea.identity, "iad", PATIENT, time.monotonic_ns(), is_encrypted=True)
    wire.write(session.control_to_send())
    while not session.is_established:
        session.receive_control(await wire.read(), time.monotonic_ns(), 0)
    attach = session.attach(1)
    assert await said_by(target.address, attach, trusting(certificates.files("fra"))) == b""
    await until(lambda: target.receiver.refused == {"WrongIdentity": 1}, WAIT_S, "the refusal")
    wire.close()
    assert target.iad.count(topics.REPLICA) == target.ams.count(topics.STATE)


async def test_silent_connections_of_one_address_push_out_nobody_of_another(target: Target) -> None:
    host, _, port = target.address.rpartition(":")
    reader, writer = await asyncio.open_connection(host, int(port), local_addr=("127.0.0.3", 0))
    with contextlib.closing(writer):
        async with silent(target.address, 200, source="127.0.0.2"):
            refused = target.receiver.refused
            await until(lambda: refused["CrowdedOut"] >= 200 - HALF_OPEN_MAX, WAIT_S, "the crowd")
            with pytest.raises(TimeoutError):
                await asyncio.wait_for(reader.read(), 0.2)
            await target.is_unharmed()


async def test_a_handshake_a_byte_a_time_ends_when_silence_would(
    target: Target, certificates: Certificates
) -> None:
    said = ssl.MemoryBIO()
    with pytest.raises(ssl.SSLWantReadError):
        trusting(certificates.files("fra")).wrap_bio(ssl.MemoryBIO(), said).do_handshake()
    first = said.read()
    await target.shorten_handshakes(1)
    began_s = time.monotonic()
    sent = await drip(target.address, first, 1 / 20)

    assert time.monotonic() - began_s >= 1
    assert sent < len(first)
    await target.has_refused("PeerSilent")
    assert target.receiver.refused == {"PeerSilent": 1}


@pytest.mark.parametrize("is_certified", [False, True], ids=["stranger", "certified"])
async def test_random_bytes(
    target: Target, certificates: Certificates, *, is_certified: bool
) -> None:
    """A short run of what `python -m tests.soak.fuzz.listener` does for long."""
    dice = random.Random(7)
    context = trusting(certificates.files("fra")) if is_certified else None
    await target.shorten_handshakes(1)
    for _ in range(60):
        assert len(await said_by(target.address, garbage(dice), context)) < 5_000
    assert target.count() <= 2 + HALF_OPEN_MAX
    expected = REASONS_OF_GARBAGE if is_certified else {"NotTls", "Tls", "PeerSilent"}
    assert set(target.receiver.refused) <= expected
    assert sum(target.receiver.refused.values()) > 40
    await target.is_unharmed()


REASONS_OF_GARBAGE = {
    "BadFrame",
    "Checksum",
    "FrameTooLarge",
    "MalformedMessage",
    "UnexpectedMessage",
    "PeerSilent",  # it may be too short to be anything
}


def garbage(dice: random.Random) -> bytes:
    """Return random bytes, or frames with random contents and right checksums."""
    if dice.random() < 0.5:
        return dice.randbytes(dice.randrange(1, 2_000))
    kind = dice.choice(list(FrameType))
    frame = Frame(kind, dice.randbytes(dice.randrange(500)), dice.randrange(1 << 32))
    return encode_frame(frame) * dice.randrange(1, 4)
