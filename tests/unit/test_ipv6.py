"""IPv6 addresses in settings, certificates and limits."""

import ipaddress

import pytest
from cryptography import x509

from dwcp.certs.certificates import names
from dwcp.client.http import get_json
from dwcp.config.region import parse_config
from dwcp.node.workers import worker_config
from schemas.errors import NodeError
from transport.aio.accept_queue import AcceptQueue


def config_with(**sections):
    return parse_config({"region": "eu"} | sections)


def test_workers_keep_brackets_and_a_prefix():
    link = {"plain": True, "listen": "[::1]:7400"}
    config = config_with(link=link, web={"bind": "::1"})
    behind_proxy = config_with(web={"advertise": "http://[fd00::1]:6066/dwcp/"})

    assert worker_config(config, 1).link.listen == "[::1]:7401"
    assert worker_config(config, 1).web_url == "http://[::1]:6067"
    assert worker_config(behind_proxy, 1).web_url == "http://[fd00::1]:6067/dwcp"


@pytest.mark.parametrize(
    ("web", "field"),
    [
        ({"advertise": "http://fd00::1:6066"}, "web.advertise"),
        ({"regions": {"us": "http://::1"}}, "web.regions.us"),
    ],
)
def test_a_url_without_brackets_gets_a_warning(web, field):
    (warning,) = config_with(web=web).web.warnings()

    assert warning.startswith(field)
    assert "brackets" in warning
    assert not list(config_with(web={"advertise": "http://[fd00::1]:6066"}).web.warnings())


async def test_a_command_says_that_a_url_lacks_brackets():
    with pytest.raises(NodeError, match="in brackets"):
        await get_json("http://::1:6066", "/status")


@pytest.mark.parametrize("host", ["fd00::1", "[fd00::1]"])
def test_a_certificate_names_an_ipv6_host_as_an_address(host):
    assert list(names([], [host])) == [x509.IPAddress(ipaddress.ip_address("fd00::1"))]


@pytest.mark.parametrize(
    "crowd",
    [[f"2001:db8:2::{number}" for number in range(10)], ["2001:db8:1::2"] * 10],
    ids=["one network with many addresses", "a neighbour"],
)
def test_a_crowd_pushes_out_only_its_own_connections(crowd):
    queue = AcceptQueue(4)
    queue.add("client", "2001:db8:1::1", lambda: None)
    for number, host in enumerate(crowd):
        queue.add(number, host, lambda: None)

    assert "client" in queue
    assert len(queue) == 4
