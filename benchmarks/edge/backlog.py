"""How fast a mirrored backlog reaches the edge, if it dials in and if it is dialled."""

import contextlib
import os
import tempfile
import time
from collections.abc import Callable
from pathlib import Path
from typing import Final
from unittest import mock

from benchmarks.edge.network import EDGE_ADDRESS, EdgeNetwork
from benchmarks.state_rates.regions import environment_of
from benchmarks.wan.emulator import B_ADDRESS
from benchmarks.wan.regions import WanRegion, start_regions
from benchmarks.wan.transfers import fill_topic, mirror_topic
from schemas.addresses import DIALS_IN, join_address

ORDINARY: Final = "ordinary"
_SETTLE_S: Final = 3.0
_LINK_S: Final = 60.0


def backlog_rates(
    network: EdgeNetwork,
    size_bytes: float,
    rounds: int,
    commit: str | None,
    progress: Callable[[str], None],
) -> dict[str, list[float]]:
    """Return the payload's Mbit/s in alternating runs. Another commit gets only ordinary ones."""
    kinds = [ORDINARY] if commit else [ORDINARY, DIALS_IN]
    rates: dict[str, list[float]] = {kind: [] for kind in kinds}
    with (
        tempfile.TemporaryDirectory(prefix="dwcp-edge-") as folder,
        contextlib.closing(WanRegion(network, "a", Path(folder))) as hub,
        contextlib.closing(WanRegion(network, "b", Path(folder), EDGE_ADDRESS)) as edge,
    ):
        with mock.patch.dict(os.environ, environment_of(commit, folder) if commit else {}):
            start_regions(hub, edge, Path(folder), {})
        for number in range(rounds):
            for kind in sorted(rates, reverse=number % 2 == 1):
                progress(f"backlog {number + 1} of {rounds}, {kind}")
                topic = f"{kind}-{number}"
                count = fill_topic(hub, topic, size_bytes)
                _link(network, hub, edge, kind)
                rates[kind].append(mirror_topic(network.wan, edge, topic, count).payload)
    return rates


def _link(network: EdgeNetwork, hub: WanRegion, edge: WanRegion, kind: str) -> None:
    """Open a new session, so that each run begins alike."""
    port = edge.node.link_port
    network.open_ports(*[port] if kind == ORDINARY else [])
    address = join_address(B_ADDRESS, port) if kind == ORDINARY else DIALS_IN
    hub.post("/federation/leave", {"region": edge.name})
    hub.post("/federation/join", {"region": edge.name, "addresses": [address]})
    deadline_s = time.monotonic() + _LINK_S
    while not all(_is_linked(region) for region in (hub, edge)):
        if time.monotonic() > deadline_s:
            raise TimeoutError(f"no {kind} link after {_LINK_S:g} s")
        time.sleep(0.2)
    time.sleep(_SETTLE_S)


def _is_linked(region: WanRegion) -> bool:
    return any(link["state"] == "up" for link in region.get("/status")["links_out"])
