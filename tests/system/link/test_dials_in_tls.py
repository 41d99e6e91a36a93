"""A peer that dials in, on real sockets with TLS: each connection shows its certificate anew."""

import asyncio
import contextlib
from dataclasses import replace
from types import SimpleNamespace

import pytest

from schemas.addresses import DIALS_IN
from schemas.errors import LinkClosedError, NotDialledError
from streams.links.io.callbacks import CALLS_MAX
from streams.links.io.callers import CallerFinder
from tests.harness.certs import Certificates, expire
from tests.harness.links import WAIT_S, Region, arrived, shipping
from tests.harness.waiting import until
from transport.aio.connection import ask, dial
from transport.session.handshake import CALLBACK_STREAM, check_attached, this_node


@pytest.fixture
def certificates(tmp_path):
    return Certificates(tmp_path)


def region(name, certificates):
    made = Region(name)
    made.tls = certificates.tls(name)
    made.identity = replace(made.identity, node_id=f"id-of-{name}")
    return made


@contextlib.asynccontextmanager
async def edge_and_hub(certificates):
    """The edge ams has a session with the hub iad, which never learns an address of ams."""
    edge, hub = region("ams", certificates), region("iad", certificates)
    async with (
        hub.listening() as at_hub,
        edge.listening() as at_edge,
        shipping(edge, "iad", hub.address, adopt=at_edge.adopt) as link,
    ):
        await link.up()
        finder = CallerFinder(at_hub.callers, "ams", WAIT_S)
        yield SimpleNamespace(edge=edge, hub=hub, at_hub=at_hub, link=link, finder=finder)


async def test_records_travel_both_ways_also_after_both_certificates_were_renewed(certificates):
    async with edge_and_hub(certificates) as both:
        edge, hub = both.edge, both.hub
        for _ in range(2):
            await hub.produce(300, value_bytes=3_000)
            await edge.produce(50)
            async with shipping(hub, "ams", DIALS_IN, callers=both.at_hub.callers) as back:
                await arrived(edge, hub)
                await arrived(hub, edge)
                assert back.status.is_encrypted
                assert back.session.keeper.serving_paths == [DIALS_IN]
            for name in ("ams", "iad"):
                certificates.authority.issue(name)
        assert both.link.status.sessions == 1


async def test_an_expired_certificate_gets_no_connection_although_its_session_stands(
    certificates, monkeypatch
):
    async with edge_and_hub(certificates) as both:
        (await both.finder.dial()).close()
        expire(monkeypatch)
        certificates.authority.issue("ams")
        impatient = CallerFinder(both.at_hub.callers, "ams", 0.2)
        with pytest.raises(NotDialledError, match="opened no further connection"):
            await impatient.dial()

        await until(lambda: both.at_hub.refused["CertificateExpired"], WAIT_S, "the refusal")
        await both.link.cut()
        await until(lambda: not both.at_hub.has_session("ams"), WAIT_S, "its end")
        with pytest.raises(NotDialledError, match=r"has not dialled.*CertificateExpired"):
            await impatient.dial()


async def test_another_region_cannot_answer_a_call_even_with_the_token(certificates):
    async with edge_and_hub(certificates) as both:
        wire = await dial(both.hub.address, WAIT_S, certificates.tls("fra"), "iad")
        with contextlib.closing(wire), pytest.raises(LinkClosedError):
            await ask(wire, both.link.session.session.attach(CALLBACK_STREAM), WAIT_S)
        await until(lambda: both.at_hub.refused["WrongIdentity"], WAIT_S, "the refusal")


async def test_a_connection_that_nobody_has_asked_for_is_not_kept(certificates):
    async with edge_and_hub(certificates) as both:
        wire = await dial(both.hub.address, WAIT_S, both.edge.tls, "iad")
        with contextlib.closing(wire):
            answer = await ask(wire, both.link.session.session.attach(CALLBACK_STREAM), WAIT_S)
            check_attached(answer, CALLBACK_STREAM)
            with pytest.raises(LinkClosedError, match="closed the connection"):
                await ask(wire, this_node(both.edge.identity), WAIT_S)


async def test_a_flood_of_calls_makes_the_edge_dial_only_so_often(certificates):
    async with edge_and_hub(certificates) as both:
        caller = await both.at_hub.callers.wait_for("ams", "", WAIT_S)
        callbacks, dials = both.link.session._callbacks, []

        async def hang(*arguments):
            dials.append(arguments)
            await asyncio.Future()

        callbacks._pool = SimpleNamespace(serving_paths=["hub"], connect=hang)
        for _ in range(10 * CALLS_MAX):
            caller.session.ask_to_dial()
        await both.edge.produce(1)
        await arrived(both.hub, both.edge)  # its acknowledgement came behind the calls
        await until(lambda: any(both.link.status.acked.values()), WAIT_S, "the acknowledgement")
        assert len(dials) == CALLS_MAX


async def test_a_region_that_is_not_named_leaves_no_trace_among_the_callers(certificates):
    hub, stranger = region("iad", certificates), region("nowhere", certificates)
    async with hub.listening() as at_hub, shipping(stranger, "iad", hub.address) as link:
        await until(lambda: link.status.state == "refused", WAIT_S, "the refusal")
        with pytest.raises(NotDialledError):
            await CallerFinder(at_hub.callers, "nowhere", 0.01).dial()
