"""A table or document gives the clean file's result, or an error with line and cause."""

import gzip

import pytest

from dwcp.inputs.documents import read_jsonl
from dwcp.inputs.files import read_text, reading
from dwcp.inputs.properties import property_entries
from dwcp.inputs.task_graphs import load_graph, load_links
from dwcp.inputs.traces import read_observations, read_traces
from schemas.errors import DwcpError

EDGES = {"api to cache": 8000, "api to queue": 20}


@pytest.fixture
def saved(tmp_path):
    def save(content):
        path = tmp_path / "input"
        path.write_bytes(content.encode() if isinstance(content, str) else content)
        return path

    return save


def edges(path):
    return {file.name: file.size_bytes for file in load_graph(str(path)).files}


def documents(path):
    return list(read_jsonl(path))


def properties(path):
    with reading("--config", path):
        return {key: value for _, key, value in property_entries(read_text("--config", path))}


def links(path):
    return load_links(path, 1.0)


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ("api cache 8e3\napi,queue,20.0\n", EDGES),
        ('"api" "cache" "8000"\n"api" , "queue" , "20"', EDGES),
        ("sep=;\napi;cache;8.000,0\n;;\napi;queue;20,0\n", EDGES),
        ("Our services\n\nWeight,Target,Source\n8000,cache,api\n20,queue,api\n", EDGES),
        (",from,to,bytes\n0,api,cache,8000\n,from,to,bytes\n1,api,queue,20\n", EDGES),
        ('Client,Server,Bytes\napi,cache,"8,000"\napi,queue,20', EDGES),
        ("from,to\napi,cache\n", {"api to cache": 1}),
        ("web shop,order db,5\n", {"web shop to order db": 5}),
        ("source target\ntarget sink\n", {"source to target": 1, "target to sink": 1}),
        ("source target 9\n", {"source to target": 9}),
        ("a|1 b|2\n", {"a|1 to b|2": 1}),
        ("\n2 1\n2\n1\n\n\n", {"1 2": 1}),
    ],
)
def test_an_edge_list_is_read_as_meant(saved, text, expected):
    assert edges(saved(text)) == expected


def test_the_column_decides_what_an_ambiguous_number_means(saved):
    fractions = read_traces(saved("t_s;bw_mbps\n1;1,250\n2;0,5\n"))
    thousands = read_traces(saved("t_s;bw_mbps\n1;1.250\n2;0,5\n"))

    assert fractions == {"input": [(1, 1.25), (2, 0.5)]}
    assert thousands == {"input": [(1, 1250), (2, 0.5)]}


def test_tcp_columns_are_optional(saved):
    path = saved("t_s,bw_mbps,rtt_ms,retransmits\n1,2,30.125,NA\n")

    assert read_observations(path) == {"input": [(1, 2, 30.125, 0, 0)]}


def test_documents_need_no_type_and_may_be_concatenated_files(saved):
    line = '\ufeff{"entity": "a", "document": {}}\r\n'

    assert [item.entity_type for item in documents(saved(line * 2))] == ["", ""]


def test_properties_follow_java_s_syntax(saved):
    text = "# no \\\n! no\na = 1 \nb:2\nc 3\nd\ne = x, \\\n  #y\nf\\ g=\\u00e9\\\\\na=1\nh=z\\"

    expected = {"a": "1", "b": "2", "c": "3", "d": "", "e": "x, #y", "f g": "é\\", "h": "z"}
    assert properties(saved(text)) == expected


@pytest.mark.parametrize(
    ("read", "content", "message"),
    [
        (read_traces, "t_s,bw_mbps\n1,2,5\n", "line 2: 3 cells for 2 columns"),
        (read_traces, "t_s;bw_mbps\n1;1,250\n", "line 2.*ambiguous; write 1250 or 1,2500"),
        (read_traces, "t_s,bw_mbps,omitted\n1,2,maybe\n", "line 2: omitted"),
        (read_traces, "t_s,bw_mbps,T_S\n", "line 1: two columns"),
        (read_traces, 't_s,bw_mbps,note\n1,2,"open\n2,2,x\n', "line 2: check the quotes"),
        (read_traces, "link,t_s,bw_mbps\na,1,2\na,2,2\nb,1,3\n", "line 4: t_s starts again"),
        (read_traces, "trace_id,t_s,bw_mbps\na,1,2\n,2,2\n", "line 3: only some rows"),
        (read_traces, b"trace_id,t_s,bw_mbps\nz\xfcrich,1,2\n", "line 2: not UTF-8"),
        (read_traces, b"PK\x03\x04\x14\x00", "workbook"),
        (read_traces, gzip.compress(b"t_s,bw_mbps\n", mtime=0)[:-9], "is truncated"),
        (edges, "Our services\napi,cache,1\napi,queue,2\n", "line 1: this looks like a title"),
        (edges, "# note\napi,cache,1\nTotal,,1\n", "line 3: an edge needs two tasks"),
        (edges, "from,to,MB\na,b,1\n", "line 1: call the column 'MB'"),
        (edges, "from,bytes\na,1\n", "line 1: name the columns"),
        (edges, "from,to,bytes\na,b,\n", "line 2.*whole number"),
        (edges, "\u00e9,a\ne\u0301,b\n", "line 2.*Unicode accents"),
        (edges, "a,b,1.5\n", "line 1.*whole number"),
        (edges, '{"tasks": [{"name": "a"}],\n"tasks": []}', "line 2: the key 'tasks' is repeated"),
        (edges, '{"tasks": [{"name": "a"}], "Files": []}', "did you mean 'files'"),
        (documents, "1e999x}", "line 1: JSON has finite"),
        (links, '{"links": 7}', 'a list "links"'),
        (documents, '\n{"entity": "a", "entity": "b"}', "line 2: the key 'entity' is repeated"),
        (documents, '{"entity": "a", "Type": "vm", "document": {}}', "type.*line 1.*missing"),
        (properties, "store=C:\\users", "line 1.*four hexadecimal digits"),
    ],
)
def test_a_doubtful_file_is_refused_with_line_and_cause(saved, read, content, message):
    with pytest.raises(DwcpError, match=message):
        read(saved(content))
