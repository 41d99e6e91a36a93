"""Encrypted links over real sockets: identity, renewal while they stand."""

from collections.abc import Callable
from pathlib import Path

import pytest

from streams import topics
from tests.harness.certs import Certificates
from tests.harness.faults.proxy import proxy_to
from tests.harness.faults.relays import hang_up, serving
from tests.harness.links import WAIT_S, Region, arrived, shipping
from tests.harness.waiting import until


@pytest.fixture
def certificates(tmp_path: Path) -> Certificates:
    return Certificates(tmp_path)


@pytest.fixture
def ams(certificates: Certificates) -> Region:
    return encrypted("ams", certificates)


@pytest.fixture
def iad(certificates: Certificates) -> Region:
    return encrypted("iad", certificates)


def encrypted(name: str, certificates: Certificates) -> Region:
    region = Region(name)
    region.tls = certificates.tls(name)
    return region


async def test_records_arrive_over_an_encrypted_link_once_and_in_order(
    ams: Region, iad: Region
) -> None:
    await ams.produce(300, value_bytes=3_000)
    async with (
        iad.listening() as receiver,
        shipping(ams, "iad", iad.address) as link,
    ):
        await arrived(iad, ams)
        await ams.produce(50)
        await arrived(iad, ams)

        assert link.status.is_encrypted is True
        assert receiver.status["ams", "ams-1"].is_encrypted is True
        assert (link.status.sessions, link.status.error) == (1, "")
    assert receiver.refused == {}


async def test_nothing_of_a_record_can_be_read_on_the_wire(ams: Region, iad: Region) -> None:
    """Only that: cryptography itself is OpenSSL's to test."""
    await ams.produce(5)
    async with proxy_to(iad.address) as proxy, iad.listening():
        recorded = proxy.record("both")
        async with shipping(ams, "iad", proxy.address):
            await arrived(iad, ams)

    seen = b"".join(recorded.values())
    assert len(seen) > 1_000
    assert b"ams-1" not in seen
    assert b"DW" + bytes([1]) not in seen


async def test_new_certificates_are_used_by_new_sessions_and_the_old_ones_go_on(
    ams: Region, iad: Region, certificates: Certificates
) -> None:
    assert ams.tls is not None
    assert iad.tls is not None
    serial = ams.tls.to_json()["serial"]
    async with (
        iad.listening() as receiver,
        shipping(ams, "iad", iad.address) as link,
    ):
        await ams.produce(5)
        await arrived(iad, ams)
        certificates.authority.rotate()
        assert ams.tls.to_json()["serial"] != serial
        await ams.produce(5)
        await arrived(iad, ams)
        assert link.status.sessions == 1

        await link.cut()
        async with shipping(ams, "iad", iad.address) as renewed:
            await renewed.up()
            await ams.produce(1)  # so that its data stream is not cut off in the handshake
            await arrived(iad, ams)
        assert [tls.to_json()["reloads"] for tls in (ams.tls, iad.tls)] == [1, 1]
    assert receiver.refused == {}


async def test_the_authority_is_changed_in_three_steps_without_a_refusal(
    ams: Region, iad: Region, certificates: Certificates
) -> None:
    """All trust both, all show new certificates, all trust the new one only."""
    authority = certificates.authority
    steps: list[Callable[[], object]] = [
        authority.rotate_authority,
        lambda: authority.rotate("ams"),  # one side has it first
        lambda: authority.rotate("iad"),
        authority.drop_old,
    ]
    async with iad.listening() as receiver:
        for step in steps:
            step()
            await ams.produce(3)
            async with shipping(ams, "iad", iad.address) as link:
                await arrived(iad, ams)
                assert (link.status.state, link.status.error) == ("up", "")
    assert receiver.refused == {}


async def test_files_that_cannot_be_used_are_said_and_the_old_ones_stay(
    ams: Region, iad: Region, certificates: Certificates
) -> None:
    assert ams.tls is not None
    path = certificates.authority.folder / "ams.pem"
    good = path.read_bytes()
    async with iad.listening() as receiver:
        for broken in (b"", good[:100], (certificates.authority.folder / "iad.pem").read_bytes()):
            path.write_bytes(broken)
            async with shipping(ams, "iad", iad.address) as link:
                await link.up()
            assert "link.tls.cert" in ams.tls.to_json()["error"]
        path.write_bytes(good)
        assert ams.tls.to_json()["error"] == ""
    assert receiver.refused == {}
    assert iad.count(topics.REPLICA) == 0


async def test_a_connection_that_ends_early_says_nothing_about_encryption(ams: Region) -> None:
    """After a cut a proxy, or a node that starts, takes connections and closes them."""
    async with serving(hang_up) as address, shipping(ams, "iad", address) as link:
        await until(lambda: bool(link.status.error), WAIT_S, "an error")

    assert link.status.error.startswith("LinkClosed: ")


async def test_a_port_that_is_taken_is_an_error(iad):
    async with iad.listening():
        with pytest.raises(OSError, match=r"(?i)address already in use"):
            async with iad.listening():
                pass
