"""The judgements that may end a session: a lost control connection, and a better path."""

import pytest

from transport.amst.path_choice import OwnRoundTrip, PathTrial
from transport.session.echoes import Echoes

S = 1_000_000_000


@pytest.mark.parametrize(
    ("message_bytes", "excused_s", "echoes_ms", "is_lost"),
    [
        pytest.param(0, 0, [0, 0], True, id="unanswered twice"),
        pytest.param(0, 0, [0], False, id="the peer has just thawed"),
        pytest.param(0, 0, [0, 1_000], False, id="answered late"),
        pytest.param(100_000, 0, [0, 0], False, id="behind a long message"),
        pytest.param(0, 5, [0, 0], False, id="TCP is repeating it"),
    ],
)
def test_a_control_connection_is_lost_only_without_an_excuse(
    message_bytes, excused_s, echoes_ms, is_lost
):
    echoes = Echoes()
    echoes.note_sent(S, message_bytes)
    echoes.excuse(excused_s * S)

    for echoed_ms in echoes_ms:
        echoes.observe(echoed_ms, due_ns=5 * S)

    assert echoes.is_lost == is_lost


@pytest.mark.parametrize(("is_loaded", "to_beat_s"), [(True, 0.07), (False, 0.7)])
def test_only_an_idle_path_can_show_that_it_has_become_longer(is_loaded, to_beat_s):
    own = OwnRoundTrip()
    own.observe(0.1, is_loaded=False)
    for _ in range(100):
        own.observe(1.0, is_loaded=is_loaded)

    assert own.to_beat_s == pytest.approx(to_beat_s)


def test_a_path_that_keeps_failing_has_to_lead_for_longer_until_it_has_been_calm():
    trial, leads_s = PathTrial(), []
    for back_s in (0, 100, 200, 300, 2_000):
        trial.restart()
        now_s = back_s
        while not trial.has_won(now_s):
            trial.observe(now_s, is_better=True)
            now_s += trial.pause_s
        trial.note_move(now_s)
        leads_s.append(now_s - back_s)

    assert leads_s == [2, 4, 8, 16, 2]


def test_a_path_that_is_better_only_at_times_never_wins():
    trial = PathTrial()
    for now_s in range(30):
        trial.observe(now_s, is_better=now_s % 3 > 0)
        assert not trial.has_won(now_s)
