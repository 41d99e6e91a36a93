"""Planned moves among any members: each partition has one owner, and all moves end."""

from hypothesis import given
from hypothesis import strategies as st

from streams.ownership.assignment import Member, assign_state, plan_state
from streams.ownership.moves import Progress

COUNT = 12
IDS = "abcde"
REBALANCES_MAX = 8
some_ids = st.sets(st.sampled_from(IDS))


@given(st.lists(st.sampled_from(IDS + "-"), min_size=COUNT, max_size=COUNT), some_ids, some_ids)
def test_large_partitions_move_only_when_loaded_and_end_up_balanced(owners, leaving, large_ids):
    def member(id_, partitions, **steps):
        holds = frozenset(partitions)
        large = holds if id_ in large_ids else frozenset()
        progress = Progress(1, id_ in leaving, large, **steps)
        return Member.decode(Member(id_, "", holds, progress=progress).encode(), "")

    leaving.discard("c")
    members = {id_: member(id_, (p for p in range(COUNT) if owners[p] == id_)) for id_ in IDS}
    for _ in range(REBALANCES_MAX):
        assigned = assign_state(members, COUNT)
        _, steps = plan_state(members, COUNT)
        assert sorted(p for own in assigned.values() for p in own) == [*range(COUNT)]
        large = {p for one in members.values() for p in one.progress.large}
        for id_, one in members.items():
            assert large.intersection(assigned[id_]) <= one.holds | one.progress.loaded
        members = {
            id_: member(id_, assigned[id_], saved=steps[id_].outgoing, loaded=steps[id_].loadable)
            for id_ in IDS
        }

    counts = [len(assigned[id_]) for id_ in IDS if id_ not in leaving]
    assert sum(counts) == COUNT
    assert max(counts) - min(counts) <= 1
