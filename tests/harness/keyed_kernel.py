"""Random flows for the encoding `keyed`, and a comparison of its two kernels."""

import json
import uuid
from contextlib import suppress

from connectors.log import LogRecord, RecordRange
from schemas.registry import encode_event
from streams.state.records.replication import encode_batch
from tests.harness.changes import RECORD_BYTES_MAX, ChangeDice
from transport.hde.kernel import reference
from transport.hde.kernel.cache import TEMPLATES
from transport.hde.keyed import event_headers

BUDGETS = (0, 300, 3_000, 20_000, 1 << 20)
PIECES = (
    *(b"0", b"7", b"007", b"-12", b"9" * 18, b"1" * 19, b"3.25", b"a", b"deadbeef", b"f" * 130),
    *(b'"', b",", b"{", b":", b"-", b" ", b"\0", b"\xff", b'"entity"', b'"document":', b"word"),
)
EDGES = (0, 1, -1, 1 << 16, (1 << 63) - 1, -(1 << 63))


def unit_of(records, partition=0, start=0):
    """Return the raw unit of (key, value) pairs."""
    logged = [LogRecord(at, 5, *record, ()) for at, record in enumerate(records, start)]
    return encode_batch([RecordRange(partition, start, start + len(logged), logged)], 1 << 24)


def damaged(dice, content):
    data = bytearray(content)
    for _ in range(dice.choice((1, 1, 2, 5))):
        at = dice.randrange(len(data) + 1)
        other = dice.choice(
            (b"", b"\0", b"\x01", b"\x80", b"\xff" * 9 + b"\x01", dice.randbytes(1))
        )
        data[at : at + dice.choice((0, 1, 1, 1, 4))] = other
    return bytes(data)


def random_units(dice, count):
    """Yield units of usual changes, of texts that drift, of extreme numbers, and damaged ones."""
    changes, texts = ChangeDice(dice.getrandbits(32), dice.choice((2, 30))), [[], [], []]
    for _ in range(count):
        kind = dice.random()
        if kind < 0.4:
            yield changes.unit()
        elif kind < 0.8:
            yield unit_of([_drifted(dice, texts) for _ in range(dice.randrange(6))])
        elif kind < 0.9:
            yield _extreme(dice, changes)
        else:
            yield damaged(dice, changes.unit())


def _drifted(dice, texts):
    number = dice.randrange(len(texts))
    pieces = texts[number]
    for _ in range(dice.randrange(5) if pieces else dice.choice((3, 80))):
        at = dice.randrange(len(pieces) + 1)
        fresh = str(uuid.UUID(int=dice.getrandbits(128))), dice.randbytes(6).hex(), at * 997
        piece = dice.choice((dice.choice(PIECES), b'"%s",' % str(dice.choice(fresh)).encode()))
        pieces[at : at + (dice.choice((0, 1, 1, 9)) if len(pieces) > 20 else 0)] = [piece]
    text = b"".join(pieces)
    name = dice.choice((f"e{number}", f"e{number}", "n" * 600))
    if dice.random() < 0.5:
        text = json.dumps({"entity": name}).encode()[:-1] + text
    return dice.choice((name.encode(), b"", None)), text


def _extreme(dice, changes):
    change = changes.change() | {
        "hybrid_timestamp": dice.choice(EDGES),
        "base_version": dice.choice(EDGES),
        "entity_id": dice.choice(("", "e", "n" * 600)),
        "change_id": dice.choice(("", "c" * 2_000)),
    }
    if dice.random() < 0.7:  # the version with `seen`
        change["deltas"] = [{"path": "/tags", "operation": "discard", "value": "x"}]
        change["seen"] = [{"region": "ams", "offset": dice.choice(EDGES)}] * dice.randrange(3)
    batch = {"producer": "", "changes": [change] * 2}
    value = encode_event(*dice.choice((("StateChange", change), ("StateBatch", batch))))
    record = LogRecord(dice.choice(EDGES), dice.choice(EDGES), b"e", value, ())
    part = RecordRange(dice.choice((0, -1, 256, 70_000)), 0, dice.choice(EDGES), [record])
    return encode_batch([part], RECORD_BYTES_MAX)


def assert_same_results(compiled, dice):
    """Run a flow through both kernels, then give their decoders damaged columns."""
    headers, budget = event_headers(), dice.choice(BUDGETS)
    encoders = [kernel.Encoder(headers) for kernel in (reference, compiled)]
    decoders = [kernel.Decoder(headers) for kernel in (reference, compiled)]
    sent = []
    for raw in random_units(dice, dice.randrange(1, 9)):
        budget = dice.choice(BUDGETS) if dice.random() < 0.1 else budget
        columns, compiled_columns = (encoder.encode(raw, budget) for encoder in encoders)
        assert columns == compiled_columns
        if columns is not None:
            sent.append((columns, budget, len(raw)))
            assert [decoder.decode(*sent[-1]) for decoder in decoders] == [raw, raw]
            (size_bytes,) = {end.size_bytes() for end in (*encoders, *decoders)}
            assert size_bytes <= budget
    if sent:
        wrong = _damaged_unit(dice, *dice.choice(sent))
        assert len({_outcome(decoder, wrong) for decoder in decoders}) == 1
        for _ in range(50):  # without the slow reference: for the sanitizers
            decoder, last = compiled.Decoder(headers), dice.randrange(len(sent))
            with suppress(ValueError):
                for at, unit in enumerate(sent):
                    decoder.decode(*(_damaged_unit(dice, *unit) if at == last else unit))


def assert_same_resumption(compiled, dice):
    """Lose the last units and sweeps of a flow again and again, and go on with both kernels."""
    encoders = [kernel.Encoder(event_headers()) for kernel in (reference, compiled)]
    decoders = [kernel.Decoder(event_headers()) for kernel in (reference, compiled)]
    budget, is_cut = dice.choice(BUDGETS), False
    for raw in random_units(dice, 12):
        budget = dice.choice(BUDGETS) if dice.random() < 0.1 else budget
        (held,) = {decoder.step_count() for decoder in decoders}
        room = dice.choice(BUDGETS) if dice.random() < 0.05 else 1 << 30
        assert len({encoder.confirm(held, room) for encoder in encoders}) == 1
        if dice.random() < 0.4:
            assert not any(end.rewind(at) for end in encoders for at in (-1, held - 1, 1 << 40))
            if dice.random() < 0.7:  # else the sweep is one within a session
                (is_rewound,) = {encoder.rewind(held) for encoder in encoders}
                if not is_rewound:
                    return
                is_cut = False
            (names,) = {tuple(encoder.names()) for encoder in encoders}
            share = dice.choice((0.8, 1))
            bits = sum(1 << at for at, name in enumerate(names) if name and dice.random() < share)
            is_cut |= dice.random() < 0.3
            for end in encoders if is_cut else encoders + decoders:
                end.sweep(bits.to_bytes((len(names) + 7) // 8, "little"), budget)
                assert end.size_bytes() <= budget
        is_cut |= dice.random() < 0.3
        (columns,) = {encoder.encode(raw, budget) for encoder in encoders}
        if columns is not None and not is_cut:
            assert [decoder.decode(columns, budget, len(raw)) for decoder in decoders] == [raw] * 2
            ends = encoders + decoders
            assert len({(end.size_bytes(), end.step_count()) for end in ends}) == 1
            assert len({tuple(end.names()[:-TEMPLATES]) for end in ends}) == 1


def _damaged_unit(dice, columns, budget, raw_bytes):
    at = dice.randrange(len(columns))
    wrong = (*columns[:at], damaged(dice, columns[at]), *columns[at + 1 :])
    return wrong, budget, raw_bytes if dice.random() < 0.9 else dice.choice((0, 1 << 20))


def _outcome(decoder, unit):
    try:
        return decoder.decode(*unit)
    except ValueError:
        return None
