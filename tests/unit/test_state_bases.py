"""What chained patches build on."""

from streams.state.crdt.bases import BASES_MAX, Base, Bases


def test_the_oldest_of_an_origin_goes_when_there_are_too_many() -> None:
    bases = Bases()
    bases.replace(("us", "p0"), Base(0, "{}"))
    for number in range(BASES_MAX + 1):
        bases.replace(("eu", f"p{number}"), Base(number, "{}"))

    assert set(bases) == {("us", "p0"), *(("eu", f"p{n}") for n in range(1, BASES_MAX + 1))}


def test_a_producer_that_writes_again_is_the_newest() -> None:
    bases = Bases()
    for number in (*range(BASES_MAX), 0, BASES_MAX):
        bases.replace(("eu", f"p{number}"), Base(number, "{}"))

    assert ("eu", "p0") in bases
    assert ("eu", "p1") not in bases


def test_nothing_is_built_on_a_deleted_document() -> None:
    bases = Bases()
    bases.replace(("eu", "p"), Base(1, "{}"))
    bases.replace(("eu", "p"), None)

    assert bases == {}
