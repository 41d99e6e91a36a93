"""The capacity estimate and the encoding controller, on a queue in virtual time."""

import json
import random
from dataclasses import replace

import pytest

from benchmarks.forecast.replay import replay
from connectors.batches.record_batch import build_batch
from connectors.log import LogRecord
from dwcp.config.region import parse_config
from dwcp.demo.generator import generate
from dwcp.node.link_settings import session_settings
from streams.forecast.forecaster import LinkForecaster
from streams.links.baselines import train
from streams.links.control import STATE, LinkControl
from streams.mirror.protocol.units import Range, UnitReader, UnitWriter, unit_modes
from tests.harness.changes import ChangeDice
from transport.amst.capacity import Capacity, combined
from transport.amst.samples import SAMPLE_NS, LinkSampler, StreamReading
from transport.hde.controller import RAW, Cost
from transport.hde.flow import FlowDecoder, FlowEncoder, FlowSettings
from transport.hde.unit import read_unit_header
from transport.hde.window import WindowReader, WindowWriter

KBIT = 125
SETTINGS = FlowSettings(adapts_level=True)
WINDOW, STRONG = SETTINGS.modes
STRONGEST = WINDOW._replace(level=19)
DEMAND = 750_000  # needs 720, 540 and 102 kbit/s
COSTS = {WINDOW: Cost(0.12, 4), STRONG: Cost(0.09, 15), STRONGEST: Cost(0.017, 80)}


def run(kbits, demand=DEMAND, costs=COSTS):
    return replay([kbit * KBIT for kbit in kbits], demand, costs, LinkForecaster())


def test_narrow_link_switches_once_and_stays_caught_up():
    result = run([424] * 300)

    assert (result.switches, result.modes[-1]) == (1, STRONGEST)
    assert max(result.lags_s) < 2


def test_wide_link_keeps_the_cheapest_mode():
    assert set(run([100_000] * 100).modes) == {WINDOW}


def test_single_slow_second_changes_nothing():
    assert run([100_000] * 20 + [100] + [100_000] * 20).switches == 0


def test_widened_link_returns_to_the_cheapest_mode():
    result = run([424] * 30 + [100_000] * 700)

    assert (result.switches, result.modes[-1]) == (2, WINDOW)


def test_dip_is_forgotten_once_the_link_has_carried_more():
    result = run([5_000] * 20 + [30] * 5 + [5_000] * 60)

    assert (result.switches, result.modes[-1]) == (2, WINDOW)


def test_failed_returns_become_rare():
    modes = run([424] * 14_400).modes

    assert 0 < modes[7_200:].count(WINDOW) <= 10


def test_mode_that_a_core_cannot_sustain_is_not_chosen():
    full = {"goodput_bytes_per_s": 2.5e6, "is_backlogged": True}

    assert feed(LinkControl(), 30, written=30e6, **full) == STRONG


def feed(control, seconds, forecast=None, written=0, start=0, **fields):
    idle = LinkSampler(0).sample(SAMPLE_NS, {})
    controller = control.controller(STATE, list(COSTS))
    for second in range(start, start + seconds):
        cost = COSTS[controller.mode]
        controller.note(written, written * cost.size, written * cost.cpu_ns)
        control.observe(replace(idle, at_ns=second * SAMPLE_NS, **fields), forecast)
    return controller.mode


@pytest.mark.parametrize(
    ("lower", "mode"), [(155_000, WINDOW), (130_000, STRONG), (90_000, STRONGEST)]
)
def test_cheapest_mode_under_the_lower_bound_of_the_forecast_is_chosen(lower, mode):
    control = LinkControl()
    forecast = Capacity(160_000, lower)
    feed(control, 3, forecast, goodput_bytes_per_s=160_000, is_backlogged=True)
    feed(control, 20, forecast, start=3)

    assert feed(control, 20, forecast, written=DEMAND, start=23) == mode


def test_lighter_load_returns_only_after_the_hold_time():
    control = LinkControl()
    assert (
        feed(control, 5, written=DEMAND, goodput_bytes_per_s=50_000, is_backlogged=True)
        == STRONGEST
    )

    assert feed(control, 20, written=DEMAND / 10, start=5) == STRONGEST
    assert feed(control, 20, written=DEMAND / 10, start=25) == WINDOW


def test_starved_encoder_leaves_its_mode_when_a_cheaper_one_carries_more():
    result = run([424] * 120, costs=COSTS | {STRONGEST: Cost(0.017, 4_000)})

    assert STRONGEST in result.modes
    assert result.modes[-1] == STRONG


def test_slow_encoder_on_a_wide_link_tries_no_costlier_mode():
    assert run([100_000] * 60, costs=COSTS | {WINDOW: Cost(0.12, 2_000)}).switches == 0


def test_small_flow_ignores_a_link_that_others_fill():
    full = {"goodput_bytes_per_s": 12e6, "is_backlogged": True}

    assert feed(LinkControl(), 30, written=DEMAND, **full) == WINDOW


@pytest.mark.parametrize("rtt_us", [51_000, 90_000], ids=["empty path", "delayed ACKs"])
def test_never_full_link_has_the_delivery_rate_as_a_lower_bound(rtt_us):
    control = LinkControl()
    assert control.to_json()["utilisation"] is None

    rates = {"goodput_bytes_per_s": 90_000, "delivered_bytes_per_s": 120_000}
    mode = feed(control, 15, written=DEMAND, rtt_us=rtt_us, min_rtt_us=50_000, **rates)

    assert control.capacity[:3] == (120_000, 120_000, True)
    assert control.to_json()["utilisation"] == 0.75
    assert control.to_json(is_up=False)["utilisation"] is None
    assert mode == WINDOW


def test_delivery_rate_is_corrected_for_segments_that_were_not_full():
    reading = StreamReading(
        acked_bytes=700, sent_bytes=700, full_segment_bytes=1_400, delivered_bytes_per_s=100_000
    )

    assert LinkSampler(0).sample(SAMPLE_NS, {0: reading}).delivered_bytes_per_s == 50_000


def test_one_fast_second_does_not_cancel_a_measured_limit():
    control = LinkControl()
    feed(control, 5, goodput_bytes_per_s=50_000, is_backlogged=True)
    feed(control, 1, start=5, goodput_bytes_per_s=130_000)

    assert not control.capacity.is_lower_bound


def test_burst_through_a_token_bucket_does_not_override_a_measured_limit():
    control = LinkControl()
    feed(control, 5, goodput_bytes_per_s=50_000, is_backlogged=True)
    feed(control, 300, start=5, goodput_bytes_per_s=10_000, delivered_bytes_per_s=10**9)

    assert control.capacity == Capacity(50_000, 50_000, age_s=300)


def test_the_delivery_rate_to_a_proxy_is_no_lower_bound():
    control = LinkControl()
    control.least_rtt_ms = 80
    feed(control, 5, goodput_bytes_per_s=9_000, delivered_bytes_per_s=10**9, min_rtt_us=50)

    assert control.capacity.bytes_s == 9_000


@pytest.mark.parametrize(("age_s", "evidence"), [(60, "stored"), (660, "traffic")])
def test_a_measurement_from_before_a_restart_counts_until_it_expires(age_s, evidence):
    control = LinkControl()
    feed(control, 1, Capacity(5e6, 4e6, age_s=age_s), goodput_bytes_per_s=9_000)

    assert control.capacity.evidence == evidence


def test_sessions_that_fill_a_link_together_add_up():
    sessions = [Capacity(3e6, 2e6), Capacity(2e6, 1e6, age_s=1), Capacity(9e6, 9e6, age_s=99)]

    assert combined([*sessions, Capacity(1e9, 1e9, is_lower_bound=True)]) == Capacity(5e6, 3e6)


@pytest.mark.parametrize(
    ("encoding", "delivered", "mode"),
    [("auto", 50_000, WINDOW), ("auto", 10**8, RAW), ("raw", 50_000, RAW)],
)
def test_burst_is_sent_raw_only_over_a_link_known_to_carry_it(encoding, delivered, mode):
    control = LinkControl()
    mirror = control.controller("mirror", unit_modes(encoding))
    feed(control, 1, delivered_bytes_per_s=delivered)

    mirror.note_in_flight(4 << 20)

    assert mirror.mode == mode


@pytest.mark.parametrize(
    ("unsent_bytes", "limit", "in_flight", "is_bound"),
    [
        (0, None, 20_000, True),
        (50_000, None, 0, False),
        (0, 1e5, 0, False),
        (0, None, 90_000, False),
    ],
)
def test_without_cpu_only_a_surely_full_link_is_measured(unsent_bytes, limit, in_flight, is_bound):
    control, sampler = LinkControl(), LinkSampler(0)
    control.limit_bytes_s = limit
    controller = control.controller(STATE, list(COSTS))
    for second in range(1, 9):
        reading = StreamReading(acked_bytes=second * 95_000, unsent_bytes=unsent_bytes)
        sample = sampler.sample(second * SAMPLE_NS, {1: reading}, queue_bytes=10**6)
        controller.note(DEMAND, 95_000, DEMAND)
        control.observe(sample, lacked_cpu=True, in_flight_bytes=in_flight)

    together = combined([Capacity(5_000, 5_000), control.capacity])
    assert (together.bytes_s, together.is_lower_bound) == (100_000, is_bound)
    assert control.is_measuring is not is_bound
    assert controller.switches, "the encoding still follows what gets through"


def test_baseline_waits_for_room():
    control = LinkControl()
    assert control.has_room(20_000)
    feed(control, 5, goodput_bytes_per_s=50_000, is_backlogged=True)
    assert not control.has_room(1)
    feed(control, 10, start=5, goodput_bytes_per_s=40_000)
    assert not control.has_room(20_000)
    feed(control, 10, start=15, goodput_bytes_per_s=10_000)
    assert control.has_room(20_000)


def test_transfer_time_counts_the_queue_while_the_link_is_the_limit():
    control = LinkControl()
    feed(control, 5, goodput_bytes_per_s=50_000, queue_bytes=100_000)
    assert control.transfer_s(400_000) == 10
    feed(control, 1, start=5)
    assert control.transfer_s(400_000) is None


@pytest.mark.parametrize(("busy_share", "is_saturated"), [(1.0, True), (0.3, False)])
def test_standing_queue_in_the_send_buffer_is_saturation(busy_share, is_saturated):
    sampler = LinkSampler(0)
    for second in (1, 2):
        reading = StreamReading(
            acked_bytes=50_000 * second,
            unsent_bytes=20_000,
            busy_us=round(1e6 * busy_share * second),
        )
        sample = sampler.sample(second * SAMPLE_NS, {0: reading}, starved_ns=SAMPLE_NS)

    assert sample.is_saturated == is_saturated


@pytest.mark.parametrize(
    ("settings", "modes"),
    [
        ({}, "keyed-3 keyed-9"),
        ({"hde": {"compression_level": 3}}, "keyed-3"),
        ({"preset": "default"}, "keyed-6"),
        ({"hde": {"bandwidth_threshold": 0}}, "keyed-9"),
        ({"hde": {"bandwidth_threshold": 1}}, "window-3"),
        ({"hde": {"enabled": False}}, "raw"),
    ],
)
def test_explicit_settings_limit_the_choice(settings, modes):
    written = parse_config({"region": "ams", "link": {"plain": True}, **settings})
    for config in (written, parse_config(written.model_dump(mode="json"))):
        flow = session_settings(config.link, config.hde).flow
        assert " ".join(map(str, flow.keyed_modes)) == modes
        assert " ".join(map(str, flow.modes)) == modes.replace("keyed", "window")


def test_state_units_decode_across_any_change_of_mode():
    encoder, decoder, choices = FlowEncoder(SETTINGS), FlowDecoder(1 << 24), random.Random(1)
    level, encoder.granted_bytes = None, decoder.grant()
    for raw in ChangeDice(1).units(60, changes_max=3):
        mode = choices.choice([*SETTINGS.modes, *SETTINGS.keyed_modes])
        unit = encoder.encode(raw, mode=mode)

        assert decoder.decode(unit) == raw
        assert read_unit_header(unit).is_key == (mode.level != level)
        level = mode.level


def test_mirror_changes_level_within_one_flow():
    writer, reader, choices = UnitWriter(has_window=True), UnitReader(), random.Random(1)
    ranges = [Range("orders", 0, 1, 0, 1, [build_batch([LogRecord(0, 1, None, b"x" * 999, ())])])]
    units = [writer.write(ranges, choices.choice(unit_modes("auto"))) for _ in range(40)]

    assert all(reader.open(unit).finish() == ranges for unit in units)
    assert {unit[0] for unit in units} == {0, 1, 2}
    assert unit_modes("raw") == [RAW]
    assert unit_modes("window") == [WINDOW]


@pytest.mark.parametrize("level", [1, 3, 9])
def test_baseline_of_any_size_leaves_the_window_as_effective(level):
    documents = [
        json.dumps(item.document).encode() for item in generate("documents", 600, ["a"], 1)
    ]

    def encoded_bytes(baseline):
        writer, reader = WindowWriter(level, 23, baseline), WindowReader(23, baseline)
        bodies = [(writer.write(document), document) for document in documents[100:]]
        assert all(reader.read(body, len(document)) == document for body, document in bodies)
        return sum(len(body) for body, _ in bodies)

    sizes = (3, 1_000, 8_192, 100_000)
    baselines = [
        random.Random(1).randbytes(2_000),
        *(train(documents[:100], size) for size in sizes),
    ]
    assert max(map(encoded_bytes, baselines)) <= 1.01 * encoded_bytes(b"")
