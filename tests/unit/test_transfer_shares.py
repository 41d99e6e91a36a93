"""Transfers under residency rules give all that is allowed and nothing else, in any order."""

import itertools
from random import Random

import pytest

from connectors.ciphertext.jwe import START
from connectors.log import LogRecord, RecordRange
from schemas.errors import MalformedMessageError
from schemas.registry import decode_event
from streams.federation.gaps import Gaps
from streams.security.residency import Residency
from streams.state.crdt.entity_records import vector_of
from streams.state.crdt.merging import merge_bucket
from streams.state.crdt.outcomes import Position
from streams.state.crdt.partition import BUCKET_COUNT, bucket_of
from streams.state.repair.packing import pack
from streams.state.repair.parcels import Label, Order, Selection, decode_message, encode_message
from streams.state.repair.planning import StateOffer, plan
from streams.state.repair.progress import Blocked, Cause
from streams.state.repair.rulebook import Rulebook
from streams.state.repair.share import Share
from tests.harness.residency_model import KEY_SPACES, ResidencyModel
from tests.harness.reviewed_regions import World

ANN = "patients/ann"
CIPHERTEXT = f"{START}x..{'i' * 16}.text.{'t' * 22}"
both_rules = pytest.mark.parametrize("merge_rules", [1, 2])


class Sites(World):
    """`received` has all that transfers have brought each region."""

    def __init__(self, rules, merge_rules=2, clear_text=(), names="abcd"):
        super().__init__(*names, merge_rules=merge_rules)
        self.rules = {name: Residency({}, rules.get(name), clear_text) for name in self.regions}
        self.gaps = {name: {} for name in self.regions}
        self.received = dict.fromkeys(self.regions, b"")
        for region in self:
            region.settle()

    def book(self, name):
        names = {n for rules in self.rules.values() for n in (*rules.key_spaces, *rules.clear_text)}
        return Rulebook(name, self.rules, names, self.gaps[name], sharing={*self.regions} - {name})

    def write(self, name, *changes, **fields):
        for change in changes:
            self.now_ms += 1
            self.regions[name].write({"entity": ANN} | change, **fields)
            self.regions[name].settle()

    def ship(self, origin, name):
        state, log = self.regions[name].state, self.regions[origin].log
        start = state.vector.get(origin, 0)
        records = [LogRecord(at, log[at][1], None, log[at][0], ()) for at in range(start, len(log))]
        (part,), _ = self.rules[origin].withhold([RecordRange(0, start, len(log), records)], name)
        for record in part.records:
            state.apply(record.value, Position(origin, record.offset, record.record_time_ms))

    def transfer(self, giver, taker, origin=None, bucket_count=BUCKET_COUNT):
        """Return what the taker had planned."""
        theirs, ours, origin = self.regions[giver].state, self.regions[taker].state, origin or giver
        terms = self.book(giver).terms(theirs.origins())
        offer = StateOffer(giver, origin, theirs.vector.get(origin, 0), terms)
        order = plan(self.book(taker), ours, offer, [offer])
        left = order.buckets[:bucket_count] if isinstance(order, Order) else ()
        while left:
            given = Share(self.book(giver), terms, giver, taker, order.selection)
            label, (event,) = pack(theirs, left, terms, given)
            self.received[taker] += encode_message(label) + event
            chunk, left = decode_event(event)[1], left[len(label.buckets) :]
            share = offer.share(self.book(taker), order.selection)
            excerpt = share.excerpt(label)
            ours.note_switches(theirs.switches)
            for bucket in label.buckets:
                entities = [e for e in chunk["entities"] if bucket_of(e["entity_id"]) == bucket]
                merge_bucket(ours, bucket, entities, vector_of(chunk["vector"]), excerpt)
        ours.reach(ours.floor(taker))
        return order

    def documents(self, name):
        entities = self.regions[name].state.entities.values()
        return {entity.entity_id: entity.materialise() for entity in entities if entity.is_visible}


@both_rules
@pytest.mark.parametrize("seed", range(6))
def test_logs_and_broken_transfers_in_any_order_give_what_the_model_says(seed, merge_rules):
    dice = Random(seed)

    def some_rules():
        names = dice.sample(KEY_SPACES[1:], dice.randint(0, 2))
        return {name: dice.sample("abcd", dice.randint(0, 3)) for name in names}

    model = ResidencyModel({name: some_rules() for name in "abcd"})
    sites = Sites(model.rules, merge_rules)
    for _ in range(12):
        writer = dice.choice("abcd")
        sites.write(writer, *model.next_changes(writer))
        sites.ship(*dice.sample("abcd", 2))
        giver, taker, third = dice.sample("abcd", 3)
        sites.transfer(giver, taker, dice.choice([giver, third]), dice.choice([30, BUCKET_COUNT]))
    for origin, name in itertools.permutations("abcd", 2):
        for _ in range(2):  # a broken transfer leaves buckets that lack different key-spaces
            (sites.transfer if seed % 2 else sites.ship)(origin, name)

    for region in sites:
        assert sites.documents(region.name) == model.documents(region.name)
        assert not model.leaks(region.name, sites.received[region.name])
        region.state.reach({})
        assert not region.state.buckets_ahead


def test_a_second_giver_sends_only_the_key_space_that_the_first_lacks():
    sites = Sites({name: {"patients": ["c"]} for name in "ab"})
    sites.write("a", {"document": {}}, {"entity": "vm/1", "document": {}})
    sites.ship("a", "b")
    sites.transfer("b", "c", "a")

    assert sites.transfer("b", "c", "a") == Blocked(Cause.LACKING, "b", ("a",), ("patients",))
    sites.transfer("a", "c")
    assert sites.documents("c") == {ANN: {}, "vm/1": {}}
    assert sites.received["c"].count(b"vm/1") == 1


@both_rules
@pytest.mark.parametrize("document", [{"by": "secret"}, None])
def test_a_forbidden_write_does_not_erase_the_taker_s_own(document, merge_rules):
    sites = Sites({"a": {"patients": ["b"]}}, merge_rules)
    sites.write("c", {"document": {"by": "c"}})
    sites.write("a", {"document": document}, entity_type="secret")
    sites.ship("a", "b")
    sites.ship("c", "b")
    sites.transfer("b", "c", "a")

    assert sites.documents("c") == {ANN: {"by": "c"}}
    assert ANN.encode() not in sites.received["c"]


@both_rules
@pytest.mark.parametrize(
    "rules",
    [{"e": {"patients": ["b"]}}, {"a": {"patients": ["c", "d"]}}],
    ids=["the insert is late", "the insert is kept from the giver"],
)
def test_a_discard_holds_although_the_giver_lacks_its_insert(rules, merge_rules):
    sites = Sites(rules, merge_rules, names="abcde")
    sites.write("e", {"entity": "vm/1", "document": {}})
    sites.write("a", {"insert": {"/tags": ["kept", "gone"]}})
    sites.ship("a", "c")
    seen = [{"region": "a", "offset": len(sites.regions["a"].log)}]
    sites.write("c", {"discard": {"/tags": ["gone"]}}, seen=seen)
    for origin in (*rules, "c"):
        sites.ship(origin, "b")
    sites.transfer("b", "d", "c")
    sites.ship("a", "d")
    sites.ship("a", "b")
    for giver in "bc":
        sites.transfer(giver, "d", "c")

    assert sites.documents("d")[ANN] == sites.documents("c")[ANN] == {"tags": ["kept"]}


def test_a_forbidden_write_leaves_neither_its_type_nor_its_renewal():
    sites = Sites({"a": {"patients": ["b"]}})
    sites.write("b", {"document": {}, "ttl_s": 60})
    deadline_ms = sites.regions["b"].state.entities[ANN].deadline_ms
    sites.write("a", {"patch": {"/secret": 1}}, entity_type="secret")
    sites.ship("a", "b")
    sites.transfer("b", "c")

    assert sites.regions["c"].state.entities[ANN].deadline_ms == deadline_ms
    assert b"secret" not in sites.received["c"]


@both_rules
@pytest.mark.parametrize(
    "clear",
    [
        {"document": {"name": "secret"}},
        {"patch": {"/name": "secret", "/secret": CIPHERTEXT}},
        {"insert": {"/names": ["secret"]}},
        {"add": {"/secret": 1}},
    ],
)
def test_withheld_clear_text_stays_at_home_and_ciphertext_travels(clear, merge_rules):
    sites = Sites({}, merge_rules, clear_text=["patients"])
    lifetime = {"ttl_s": 60} if merge_rules == 2 else {}
    sites.write("a", {"document": {"jwe": CIPHERTEXT}}, {"patch": {"/ward": CIPHERTEXT}})
    sites.write("a", {"patch": {"/name": "secret"}})
    sites.write("a", {"entity": "patients/secret"} | clear | lifetime)
    before = sites.documents("a")
    sites.transfer("a", "b")
    sites.write("b", {"entity": "vm/1", "document": None})
    sites.transfer("b", "a")

    assert sites.documents("b") == {ANN: {"jwe": CIPHERTEXT, "ward": CIPHERTEXT}}
    assert b"secret" not in sites.received["b"]
    assert sites.documents("a") == before


@pytest.mark.parametrize(
    ("rule", "gaps"),
    [
        ({"patients": ["b"]}, Gaps(key_spaces=["patients"])),
        ({}, Gaps(key_spaces=["patients"])),
        ({"patients": ["b"]}, Gaps(is_exhaustive=False)),
    ],
)
def test_what_an_earlier_rule_kept_from_the_giver_does_not_count_as_deleted(rule, gaps):
    sites = Sites({"a": {"patients": []}})
    sites.write("a", {"document": {}})
    sites.ship("a", "b")
    sites.rules["a"], sites.gaps["b"] = Residency({}, rule), {"a": gaps}
    sites.write("b", {"entity": "vm/1", "document": {}})
    sites.transfer("b", "a")

    assert sites.documents("a") == {ANN: {}, "vm/1": {}}


def test_an_unapplied_amendment_follows_its_origin_s_rules():
    sites = Sites({"a": {"patients": ["b"]}})
    sites.write("b", {"add": {"/n": 1}})
    sites.ship("b", "a")
    sites.write("a", {"document": {"n": 5}})
    book, (event, _) = sites.book("b"), sites.regions["a"].log[-1]
    share = Share(book, book.terms("ab"), "b", "c", Selection())

    assert decode_event(event)[0] == "Amendment"
    assert [share.gives_amendment(origin, event) for origin in "ab"] == [False, True]


@pytest.mark.parametrize("text", [b"", b"\xff", b"[]", b'{"partition": 0, "buckets": [64]}'])
@pytest.mark.parametrize("kind", [Order, Label])
def test_a_malformed_message_is_refused(kind, text):
    with pytest.raises(MalformedMessageError):
        decode_message(kind, text)
