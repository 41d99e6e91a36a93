"""The link rates that a graph is placed with: measured where that is possible, else assumed.

A node measures only its own links. For a link without a current measurement, it assumes the first
of these that it has: the last measurement, that of the opposite direction, the mean of the known
links, or 1 Gbit/s.
"""

from collections.abc import Iterable, Mapping, Sequence
from typing import Final, NamedTuple

from schemas.registry import Record
from streams.placement.graph import Links
from transport.amst.capacity import LIMIT_MAX_AGE_S, Capacity

Link = tuple[str, str]  # from, to
_HORIZON_S: Final = 30
_MBIT_BYTES: Final = 125_000


class LinkRates(NamedTuple):
    """Rows of from, to and bytes per second, and the links that were measured lately.

    Attributes:
        limits: Rows of configured rates. A probe that ends at one leaves no measurement.
    """

    rows: list[tuple[str, str, float]]
    measured: list[Link]
    limits: Sequence[tuple[str, str, float]] = ()


def link_rates(
    forecasts: Iterable[Record],
    capacities: Mapping[Link, Capacity | None],
    now_ms: int,
    last_measured: Mapping[Link, float] | None = None,
) -> LinkRates:
    """Choose each link's rate. A link that was never measured in either direction is left out.

    Args:
        forecasts: The stored ones. One that has expired is still the best assumption.
        capacities: What a running node knows. A lower bound can only raise an assumption,
            unless it is all that a node without CPU got through.
        now_ms: Unix time.
        last_measured: What that node remembers, for links whose stored forecast was not read.
    """
    rates = dict(last_measured or {})
    measured: set[Link] = set()
    for forecast in sorted(forecasts, key=lambda forecast: forecast["at_ms"]):
        link = forecast["region"], forecast["peer"]
        for horizon in forecast["horizons"]:
            if horizon["horizon_s"] == _HORIZON_S and horizon["predicted_mbit_s"] > 0:
                rates[link] = horizon["predicted_mbit_s"] * _MBIT_BYTES
                if link not in capacities and now_ms - forecast["at_ms"] < 1_000 * LIMIT_MAX_AGE_S:
                    measured.add(link)
    known = {link: capacity for link, capacity in capacities.items() if capacity is not None}
    for link, capacity in known.items():
        if capacity.is_limit:
            rates[link] = capacity.bytes_s
        if not capacity.is_lower_bound:
            measured.add(link)
    typical = Links.measured((*link, rate) for link, rate in rates.items()).default_bytes_per_s
    for link, capacity in known.items():
        if capacity.bytes_s > rates.get(link, typical):
            rates[link] = capacity.bytes_s
    back = {(target, source): rate for (source, target), rate in rates.items()}
    rows = [(*link, rate) for link, rate in sorted((back | rates).items())]
    return LinkRates(rows, sorted(measured))


def assumption_warning(links: Iterable[Sequence[str]]) -> str:
    """Say which rates of a placement are guesses."""
    names = ", ".join(f"{source} to {target}" for source, target in links)
    return f"transfer times rest on assumed rates, which were not measured lately: {names}"
