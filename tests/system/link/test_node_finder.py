"""An address that a peer has named gets the certificate checks of a listed one."""

from dataclasses import replace

import pytest

from schemas.access_errors import TlsError
from tests.harness.certs import Certificates
from tests.harness.links import WAIT_S, Region, hello
from transport.aio.connection import ask
from transport.aio.node_finder import NodeFinder
from transport.messages import read_message


async def welcome_of(certificates, region, authority=None):
    node = Region("iad")
    node.identity = replace(node.identity, node_id="wanted")
    node.tls = certificates.tls(region, authority)
    async with node.listening():
        finder = NodeFinder(node.address, "iad", certificates.tls("ams"), WAIT_S)
        wire = await finder.connect("wanted")
        try:
            return read_message(await ask(wire, hello(Region("ams")), WAIT_S))
        finally:
            wire.close()


async def test_the_right_id_is_not_enough(tmp_path):
    certificates = Certificates(tmp_path)

    assert (await welcome_of(certificates, "iad"))["node_id"] == "wanted"
    with pytest.raises(TlsError, match="expected 'iad'"):
        await welcome_of(certificates, "sin")
    with pytest.raises(TlsError):
        await welcome_of(certificates, "iad", certificates.stranger())
