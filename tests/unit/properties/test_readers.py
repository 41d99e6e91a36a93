"""However a file is saved it means the same, and however it is damaged the error is DWCP's own."""

import csv
import gzip
import io
import json
import random
from collections import Counter

import pytest
from hypothesis import given
from hypothesis import strategies as st

from dwcp.config.region import load_config
from dwcp.inputs.documents import read_jsonl
from dwcp.inputs.files import read_text, reading
from dwcp.inputs.properties import property_entries
from dwcp.inputs.task_graphs import load_graph
from dwcp.inputs.traces import read_traces
from schemas.errors import DwcpError
from tests.harness.task_graphs import RECORD, container, workflow

ROUNDS = 300
NAMES = st.text('aZ9é東 ,;|"[/:', max_size=6).map("n{}x".format)
CONFIG = """region: eu
peers: {us: 'h:1'}
link: &link {plain: true, flush_ms: 5}
residency:
  topics: {pay: [us]}
mirror:
  topics:
    - {from: us, topic: "orders"}
dwcp: {baseline_interval: 5m, transport: {max_streams: 2}}
"""


def graph(path):
    return load_graph(str(path))


def properties(path):
    with reading("--config", path):
        return {key: value for _, key, value in property_entries(read_text("--config", path))}


SAMPLES = {
    "config": (load_config, CONFIG),
    "properties": (properties, "a = é\nb: x,\\\n  \\u0079\n"),
    "documents": (
        lambda path: [*read_jsonl(path)],
        '{"entity": "é", "document": {"a": [1]}}\n' * 2,
    ),
    "trace": (read_traces, 'trace_id,t_s,bw_mbps,omitted\n"é",1,2.125,0\nb,2,3,1\n'),
    "edges": (graph, "from,to,bytes\na,é,10\né,c,20\n"),
    "pairs": (graph, "a b\nb c\n"),
    "metis": (graph, "3 2 011\n5 2 10\n6 1 10 3 20\n7 2 20\n"),
    "graph": (graph, json.dumps(RECORD, indent=1)),
    "workflow": (graph, workflow().decode()),
}
SPLINTERS = [
    *(bytes([byte]) for byte in b"\0\xff\n\r\t ,;:\"'[]{}#-.\\?"),
    *b"null [] {} 1e999 *link <<: \\ud800 \\UFFFFFFFF 2031-13-01".split(),
    *(b"!!int ", b"!!set ", b"!!binary ", b"9" * 5000, b"[" * 200, b""),
]


@pytest.fixture(scope="module")
def path(tmp_path_factory):
    return tmp_path_factory.mktemp("readers") / "input"


def saved(text, choose):
    text = choose(["", "\ufeff"]) + text.replace("\n", choose(["\n", "\r\n", "\r"]))
    data = text.encode(choose(["utf-8", "utf-16-le", "utf-16-be", "utf-32-le", "utf-32-be"]))
    return choose([data, gzip.compress(data)])


def exported(header, rows, seed):
    """Write a table as some spreadsheet would."""
    rng = random.Random(seed)
    order, mark = rng.sample(range(len(header)), len(header)), rng.choice(".,")
    output = io.StringIO()
    quoting = rng.choice([csv.QUOTE_ALL, csv.QUOTE_MINIMAL])
    writer = csv.writer(output, delimiter=rng.choice(",;\t|"), quoting=quoting, lineterminator="\n")
    writer.writerows(rng.choice([[], [["Export of May"], []]]))
    for row in [[*map(rng.choice([str, str.upper, str.title]), header)], *rows]:
        writer.writerow([str(row[at]).replace(".", mark) for at in order])
        writer.writerows(rng.choice([[], [[]], [[""] * len(header)]]))
    return saved(output.getvalue(), rng.choice)


@pytest.mark.parametrize("kind", SAMPLES)
def test_encoding_line_ends_and_compression_do_not_matter(path, kind):
    read, text = SAMPLES[kind]
    path.write_bytes(text.encode())
    clean = read(path)

    for seed in range(40):
        path.write_bytes(saved(text, random.Random(seed).choice))
        assert read(path) == clean, seed


@given(st.dictionaries(NAMES, st.lists(st.integers(0, 10**7), min_size=1)), st.integers())
def test_an_exported_trace_keeps_its_samples(path, rates, seed):
    links = {name: [(at, rate / 100) for at, rate in enumerate(rates[name])] for name in rates}
    rows = [(name, *sample, 0.0) for name in links for sample in links[name]]
    rows += [("warm-up", 0, 0, flag) for flag in (1, 1.0, True)]
    path.write_bytes(exported(["trace_id", "t_s", "bw_mbps", "omitted"], rows, seed))

    assert read_traces(path) == links


@given(st.dictionaries(st.tuples(NAMES, NAMES), st.integers(0, 10**12), min_size=1), st.integers())
def test_an_exported_edge_list_keeps_its_edges(path, sizes, seed):
    rows = [(*pair, float(size)) for pair, size in sizes.items()]
    path.write_bytes(exported(["from", "to", "bytes"], rows, seed))

    read = graph(path)

    names = [task.name for task in read.tasks]
    assert {(names[f.writer], names[f.readers[0]]): f.size_bytes for f in read.files} == sizes


@pytest.mark.parametrize(
    ("cell", "name"),
    [
        ('"5"" ;a" ', '5" ;a'),
        ('""" ;a"', '" ;a'),
        ('5"', '5"'),
        ('"a\nb" ', "a\nb"),
        ('"a\n" ', "a"),
        ('"a\nx;" ', "a\nx;"),
        ('"5"" ;a\nx"', '5" ;a\nx'),
        ('"x\n5"" ;a"', 'x\n5" ;a'),
        ('"5"" \nx\n"" ;y" ', '5" \nx\n" ;y'),
    ],
)
def test_spaces_go_only_after_a_closing_quote(path, cell, name):
    path.write_text(f'from;to;bytes\n{cell};"b" ;1\n')

    assert {task.name for task in graph(path).tasks} == {name, "b"}


@pytest.mark.parametrize("kind", [*SAMPLES, "avro"])
def test_a_damaged_file_is_read_or_refused_in_a_short_message(path, kind):
    read, text = SAMPLES.get(kind, (graph, ""))
    intact = text.encode() or container(RECORD)
    refusals = Counter()
    for seed in range(ROUNDS):
        rng, data = random.Random(seed), bytearray(intact)
        for _ in range(rng.randint(1, 3)):
            at = rng.randrange(len(data) + 1)
            data[at : at + rng.randrange(5)] = rng.choice(SPLINTERS)
        path.write_bytes(data)
        try:
            read(path)
        except DwcpError as error:
            refusals[str(error)] += 1

    assert 0 < max(map(len, refusals)) < 1_500
