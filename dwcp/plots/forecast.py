"""Forecasts beside what came, as a picture: plain SVG."""

from collections.abc import Sequence
from typing import Final

from dwcp.plots.link import WIDTH, nice_ceiling, svg_rule, svg_text
from streams.forecast.backtest import Known

OUTCOMES_MAX: Final = 600  # more would be a blot
_LEFT, _RIGHT, _TOP, _HEIGHT, _TICKS = 76, 20, 66, 320, 4
_CAME, _FORECAST, _BAND = "#111827", "#1f6feb", "#bfdbfe"


def draw_forecasts(known: Sequence[Known], title: str) -> str:
    """Return an SVG of the last forecasts of a link, each at the place of what came.

    Args:
        known: Forecasts of one horizon with what came, in order; one at least.
        title: Written above.
    """
    shown = known[-OUTCOMES_MAX:]
    ceiling = nice_ceiling(max(max(one.upper_mbit_s, actual) for one, actual in shown))
    step = (WIDTH - _LEFT - _RIGHT) / max(1, len(shown) - 1)

    def places(values: Sequence[float]) -> list[str]:
        return [
            f"{_LEFT + number * step:.1f},{_TOP + _HEIGHT * (1 - value / ceiling):.1f}"
            for number, value in enumerate(values)
        ]

    upper = places([one.upper_mbit_s for one, _ in shown])
    lower = places([one.lower_mbit_s for one, _ in shown])
    parts = [
        svg_text(_LEFT, 20, title, "start", size=15),
        svg_text(_LEFT, 44, "Mbit/s", "start"),
        svg_text(_LEFT + 90, 44, "what came", "start", colour=_CAME),
        svg_text(_LEFT + 170, 44, "forecast", "start", colour=_FORECAST),
        svg_text(_LEFT + 240, 44, "80 % interval", "start", colour="#60a5fa"),
        f'<polygon points="{" ".join(upper + lower[::-1])}" fill="{_BAND}"/>',
    ]
    for tick in range(_TICKS + 1):
        y = _TOP + _HEIGHT * (1 - tick / _TICKS)
        parts.append(svg_rule(_LEFT, y, WIDTH - _RIGHT, y, "#d1d5db"))
        parts.append(svg_text(_LEFT - 6, y + 4, f"{ceiling * tick / _TICKS:g}", "end"))
    curves = (
        ([one.predicted_mbit_s for one, _ in shown], _FORECAST),
        ([actual for _, actual in shown], _CAME),
    )
    for values, colour in curves:
        line = " ".join(places(values))
        parts.append(f'<polyline points="{line}" fill="none" stroke="{colour}"/>')
    below = f"the last {len(shown):,} samples; pauses are left out"
    parts.append(svg_text(_LEFT, _TOP + _HEIGHT + 20, below, "start"))
    return (
        f'<svg xmlns="http://www.w3.org/2000/svg" width="{WIDTH}" height="{_TOP + _HEIGHT + 34}" '
        f'font-family="sans-serif">\n<rect width="100%" height="100%" fill="#ffffff"/>\n'
        + "\n".join(parts)
        + "\n</svg>\n"
    )
