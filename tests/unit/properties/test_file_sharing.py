"""However files and releases are mixed in one group, no partition has two copiers."""

from hypothesis import given
from hypothesis import strategies as st

from streams.mirror.rules.rule import Rule
from streams.mirror.sharing.selection import Label, Selection, Worker, find_copiers

TOPICS = ("x", "y", "dwcp.keys")
rules = st.builds(
    Rule, st.just("a"), st.sampled_from([*TOPICS, "*"]), rename=st.sampled_from(["", "A.*"])
)
selections = st.lists(rules, max_size=2, unique_by=lambda r: r.topic).map(
    lambda r: Selection(r, {})
)
processes = st.lists(st.tuples(st.booleans(), selections), min_size=2, max_size=4)


@given(processes, st.sampled_from(TOPICS), st.booleans(), st.integers(0, 30), st.data())
def test_a_partition_has_one_copier(group, topic, is_stored, number, data):
    def knows(selection):
        return is_stored or topic == "dwcp.keys" or selection.rule_for("a", topic) is not None

    def copies(share):
        is_old, own = group[share]
        if is_old:
            return knows(own) and number % len(group) == share
        workers = [  # each process may have failed to learn an old one's file
            Worker(str(n), None, selection if data.draw(st.booleans()) else None)
            if old
            else Worker(str(n), Label(n % 2, selection.digest), selection)
            for n, (old, selection) in enumerate(group)
        ]
        owner = find_copiers(workers, "a", topic, is_stored=is_stored).owner(number)
        return knows(own) and owner == share

    count = sum(map(copies, range(len(group))))

    assert count <= 1
    if not any(is_old for is_old, _ in group):
        assert count == any(knows(selection) for _, selection in group)
