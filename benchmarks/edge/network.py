"""An edge behind a router with nftables' NAT and firewall, at one end of the emulated WAN.

    side a: the other regions ══ WAN ══ side b: the router ── the edge

Every rule, route and sysctl is set inside a namespace that was made here, and ends with it.
"""

import contextlib
import socket
import struct
import subprocess
from collections.abc import Iterator, Sequence
from typing import BinaryIO, Final

from benchmarks.wan.emulator import (
    A_ADDRESS,
    EmulatedWan,
    LinkShape,
    Side,
    entered,
    new_namespace,
)

EDGE_ADDRESS: Final = "192.168.79.2"
_GATEWAY: Final = "192.168.79.1"
_NEXT_ADDRESS: Final = "10.79.9.2"
_NETLINK_NETFILTER: Final = 12
# nlmsghdr and nfgenmsg of IPCTNL_MSG_CT_DELETE. Without attributes, it empties the table.
_FLUSH: Final = struct.pack("=IHHII4x", 20, 0x0102, 0x5, 1, 0)
_ERROR_AT: Final = 16
# It answers nothing, so a forgotten connection just falls silent at both ends.
_ROUTER: Final = f"""
table ip router {{
    set opened {{ type inet_service; }}
    counter knocks {{}}
    chain arriving {{
        type nat hook prerouting priority dstnat;
        iifname wan0 tcp dport @opened dnat to {EDGE_ADDRESS}
    }}
    chain leaving {{ type nat hook postrouting priority srcnat; oifname wan0 masquerade random; }}
    chain own {{
        type filter hook input priority filter; policy drop;
        ct state new counter name knocks
    }}
    chain passing {{
        type filter hook forward priority filter; policy drop;
        ct state established accept
        ct state new iifname lan accept
        ct status dnat accept
        ct state new counter name knocks
    }}
}}
"""


class EdgeNetwork:
    """Its side `b` is the edge, so that it can stand in for the WAN itself."""

    def __init__(self, wan: EmulatedWan, edge: BinaryIO) -> None:
        self.wan = wan
        self._edge = edge

    def inside(self, side: Side) -> contextlib.AbstractContextManager[None]:
        """Let this thread make its sockets and processes on one side."""
        return self.wan.inside("a") if side == "a" else entered(self._edge)

    def build(self) -> None:
        """Connect the edge with the router, and close the firewall."""
        descriptor = self._edge.fileno()
        with self.wan.inside("b"):
            link = f"ip link add lan type veth peer name uplink netns /proc/self/fd/{descriptor}"
            subprocess.run(link.split(), check=True, pass_fds=[descriptor])
            _run(f"ip address add {_GATEWAY}/24 dev lan", "ip link set lan up")
            _nft(_ROUTER)
            _run("sysctl -qw net.ipv4.ip_forward=1 net.netfilter.nf_conntrack_tcp_loose=0")
        with self.inside("b"):
            _run("ip link set lo up", f"ip address add {EDGE_ADDRESS}/24 dev uplink")
            _run("ip link set uplink up", f"ip route add default via {_GATEWAY}")
        with self.inside("a"):  # so that an attempt at the edge's own address is counted too
            _run("ip route add default dev wan0")

    def balance(self, port: int, node_ports: Sequence[int]) -> None:
        """Spread connections to a port of side `a` over some nodes, and hide those from the WAN."""
        turns = ", ".join(f"{turn} : {node_port}" for turn, node_port in enumerate(node_ports))
        choice = f"numgen inc mod {len(node_ports)} map {{ {turns} }}"
        hidden = ", ".join(map(str, node_ports))
        with self.inside("a"):
            _nft(f"""
            table ip balancer {{
                chain arriving {{
                    type nat hook prerouting priority dstnat;
                    tcp dport {port} dnat to {A_ADDRESS} : {choice}
                }}
                chain own {{
                    type filter hook input priority filter;
                    ct status dnat accept
                    iifname wan0 tcp dport {{ {hidden} }} drop
                }}
            }}
            """)

    def open_ports(self, *ports: int) -> None:
        """Forward just these ports of the router to the edge."""
        additions = (f"add element ip router opened {{ {port} }}" for port in ports)
        with self.wan.inside("b"):
            _nft("\n".join(["flush set ip router opened", *additions]))

    def flush_nat(self) -> None:
        """Let the router forget all connections, as `conntrack --flush` does."""
        with self.wan.inside("b"):
            kernel = socket.socket(socket.AF_NETLINK, socket.SOCK_RAW, _NETLINK_NETFILTER)
        with kernel:
            kernel.send(_FLUSH)
            (error,) = struct.unpack_from("=i", kernel.recv(1_024), _ERROR_AT)
        if error:
            raise OSError(-error, "the NAT's table was not flushed")

    def change_address(self) -> None:
        """Give the router another public address; only once."""
        with self.wan.inside("b"):
            _run("ip address flush dev wan0")
            _run(f"ip address add {_NEXT_ADDRESS} peer {A_ADDRESS} dev wan0")

    def knock_count(self) -> int:
        """Return how many attempts to connect from outside the firewall has dropped."""
        with self.wan.inside("b"):
            words = _nft("list counter ip router knocks").split()
        return int(words[words.index("packets") + 1])


@contextlib.contextmanager
def edge_network(shape: LinkShape) -> Iterator[EdgeNetwork]:
    """Make the three namespaces. It needs what the emulated WAN needs, `ip` and `nft`."""
    with EmulatedWan(shape) as wan, new_namespace() as edge:
        network = EdgeNetwork(wan, edge)
        network.build()
        yield network


def _run(*lines: str) -> None:
    for line in lines:
        subprocess.run(line.split(), check=True)


def _nft(script: str) -> str:
    command = ["nft", "--file", "-"]
    return subprocess.run(
        command, input=script, stdout=subprocess.PIPE, text=True, check=True
    ).stdout
