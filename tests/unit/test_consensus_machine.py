"""Leases, sessions and snapshots of a group's state; its linearizability is the simulation's."""

from hypothesis import given
from hypothesis import strategies as st

from streams.consensus import machine as limits
from streams.consensus.group import Entry, Group, from_snapshot
from streams.consensus.machine import Answer, Command, Machine
from streams.consensus.member import ELAPSED_MS_MAX, SILENCE_MS, Member, Request

COMMANDS = st.builds(
    Command,
    operation=st.sampled_from(["put", "add", "renew", "open"]),
    key=st.sampled_from("abc"),
    value=st.sampled_from(["1", "2", '"text"', None]),
    expected=st.none() | st.integers(0, 6),
    ttl_ms=st.sampled_from([0, 0, 500, 2_000]),
    session=st.integers(0, 4),
    sequence=st.integers(0, 5),
)
ENTRIES = st.lists(st.tuples(st.integers(0, 1_000), st.lists(COMMANDS, max_size=4)), max_size=12)


def entry(index: int, elapsed_ms: int, *commands: Command) -> Entry:
    return Entry(1, index, "node", "", elapsed_ms, commands)


@given(written=ENTRIES, cut=st.integers(0, 12))
def test_a_snapshot_and_the_rest_of_the_log_give_the_same_as_the_whole_log(
    written: list[tuple[int, list[Command]]], cut: int
) -> None:
    entries = [entry(n, elapsed, *c) for n, (elapsed, c) in enumerate(written, start=1)]
    whole, first = Group(), Group()
    answers = [whole.follow(one) for one in entries]
    for one in entries[:cut]:
        first.follow(one)
    second, offset = from_snapshot(first.to_snapshot(cut))

    assert offset == cut
    assert [second.follow(one) for one in entries[cut:]] == answers[cut:]
    assert second.to_snapshot(0) == whole.to_snapshot(0)


def test_a_lease_ends_when_its_time_has_passed_in_the_log() -> None:
    machine = Machine()
    fence = machine.apply(Command("put", "lock", "1", expected=0, ttl_ms=1_000)).version
    machine.advance(999)
    machine.apply(Command("renew", "lock", expected=fence, ttl_ms=1_000))
    machine.advance(999)

    assert machine.get("lock").version == fence
    machine.advance(1)
    assert machine.get("lock") == Answer()
    assert machine.apply(Command("renew", "lock", expected=fence, ttl_ms=1)).refusal == "Conflict"


def test_a_pause_of_the_leader_ends_no_lease_that_could_not_be_renewed() -> None:
    member = Member("node", "", Group(), now_ms=0)
    claim = member.next_entry(0)
    assert claim is not None
    member.read(claim, 0)
    member.submit(Request(Command("put", "lock", "1", ttl_ms=ELAPSED_MS_MAX + 1)))
    for now_ms in (10, 3_600_000):
        written = member.next_entry(now_ms)
        assert written is not None
        member.read(written, now_ms)

    assert member.group.machine.get("lock").version


def test_a_late_claim_is_void_and_the_next_one_waits_for_silence() -> None:
    leader, other = (Member(name, "", Group(), now_ms=0) for name in ("a", "b"))
    first, late = leader.next_entry(0), other.next_entry(0)
    assert first is not None
    assert late is not None
    for member in (leader, other):
        member.read(first, 0)
        member.read(late, 0)

    assert leader.is_leader
    assert not other.is_leader
    assert other.next_entry(SILENCE_MS - 1) is None
    claim = other.next_entry(SILENCE_MS)
    assert claim is not None
    assert (claim.term, claim.index) == (2, 2)


def test_the_session_that_was_silent_longest_goes_first() -> None:
    machine = Machine()
    opened = [machine.apply(Command("open")).version for _ in range(limits.SESSIONS_MAX)]
    machine.apply(Command("add", "a", "1", session=opened[0], sequence=1))
    machine.apply(Command("open"))

    forgotten = machine.apply(Command("add", "a", "1", session=opened[1], sequence=1))
    assert forgotten.refusal == "SessionExpired"
    assert machine.apply(Command("add", "a", "1", session=opened[0], sequence=2)).value == "2"
    assert len(machine.sessions) == limits.SESSIONS_MAX


def test_a_full_group_refuses_more_and_has_room_again_after_a_delete() -> None:
    machine = Machine()
    large = "1" * (limits.STATE_CHARS_MAX // 2)
    answers = [machine.apply(Command("put", key, large)).refusal for key in "ab"]
    machine.apply(Command("put", "a", None))

    assert answers == ["", "Full"]
    assert machine.apply(Command("put", "b", large)).refusal == ""


def test_a_follower_that_stops_leaves_the_claim_to_one_that_stays():
    members = leader, stopping, staying = [Member(name, name, Group(), 0) for name in "abc"]

    def publish(entry):
        for member in members:
            member.read(entry, 1)

    publish(leader.next_entry(1))
    stopping.resign()
    leader.resign()
    publish(leader.next_entry(1))

    assert staying.next_entry(2) is not None
    assert stopping.next_entry(2) is None
    assert stopping.next_entry(1 + SILENCE_MS) is not None
