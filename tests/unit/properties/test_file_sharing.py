"""However files are mixed in one group, a selected partition has exactly one copier."""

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
groups = st.lists(selections, min_size=2, max_size=4)


@given(groups, st.sampled_from(TOPICS), st.booleans(), st.integers(0, 30))
def test_a_partition_has_one_copier(group, topic, is_stored, number):
    workers = [Worker(str(n), Label(n % 2, one.digest), one) for n, one in enumerate(group)]
    knowing = [n for n, one in enumerate(group) if is_stored or one.rule_for("a", topic)]

    owner = find_copiers(workers, "a", topic).owner(number)

    assert owner in knowing or not knowing
