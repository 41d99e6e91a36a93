"""status.md: problems, the mirror's states, causes and verdicts, refused links, and metrics."""

from connectors.errors import NoTransactionsError
from dwcp.node.status import idle_status
from schemas import errors
from schemas.access_errors import OtherUserError, TlsError
from streams.mirror.model import copy_status
from streams.mirror.model.group_rows import SyncState
from streams.mirror.model.problems import BAD_RECORD, POSITION_LOST, TOPIC_BLOCKED, Cause
from streams.mirror.model.readiness_rows import Part, Verdict
from streams.monitoring.problems import ProblemKind, Severity
from streams.state.tables.overview import TableState
from streams.web.metrics import StatusCollector
from streams.web.server.traffic import connection_metrics, operation_metrics
from tests.harness.reference._docstrings import attribute_docstrings, class_meaning, member_meanings
from tests.harness.reference._markdown import meanings_table, table

_WARNING = "Warning: "  # begins the docstring of a kind or cause that is listed with the warnings
_STOPPING = POSITION_LOST | BAD_RECORD | TOPIC_BLOCKED
_LINK_ERRORS = (
    *TlsError.__subclasses__(),
    OtherUserError,
    errors.PeerSilentError,
    errors.CrowdedOutError,
    errors.NodeUnreachedError,
    errors.UnknownSessionError,
)
# A node that has done nothing, with all the parts for which there are metrics.
_STATUS = idle_status() | {
    "region": "any",
    "uptime_s": 0,
    "health": "ok",
    "problems": [],
    "modules": {},
    "refused_requests": {},
    "encryption": {"tls": {"expires_in_s": 0}},
    "memory": {"used_bytes": 0, "budget_bytes": 0},
    "merge_rules": {"in_force": 2},
    "merged_topic": {"written": 0, "waiting": [], "behind_s": 0, "left_out": 0},
    "visible_ms": {"p50": 0, "p99": 0},
}


def _warnings(kind):
    meanings = member_meanings(kind).items()
    return {name: text.removeprefix(_WARNING) for name, text in meanings if _is_warning(text)}


def _others(kind):
    return {name: text for name, text in member_meanings(kind).items() if not _is_warning(text)}


def _is_warning(docstring):
    return docstring.startswith(_WARNING)


def _class_meanings(*kinds):
    return {kind.__name__.removesuffix("Error"): class_meaning(kind) for kind in kinds}


def _topic_states():
    docstrings = attribute_docstrings(copy_status).items()
    meanings = {getattr(copy_status, name): text for name, text in docstrings}
    best_first = reversed(copy_status.STATES)
    return meanings_table("state", {state: meanings[state] for state in best_first})


def _stopping_causes():
    causes = {name: text for name, text in _others(Cause).items() if name in _STOPPING}
    return meanings_table("cause", causes)


def _waiting_causes():
    causes = {name: text for name, text in _others(Cause).items() if name not in _STOPPING}
    return meanings_table("cause", causes | _class_meanings(NoTransactionsError))


def metric_families():
    """Return all that `GET /metrics` can have, but Prometheus's own metrics of a process."""
    return [
        *StatusCollector(lambda: _STATUS).collect(),
        *operation_metrics({}),
        *connection_metrics(admitted=0, waiting=0, admitted_max=0, full=0, crowded_out=0),
    ]


def _metric_row(family):
    name = f"{family.name}_total" if family.type == "counter" else family.name
    sampled = (label for sample in family.samples for label in sample.labels)
    labels = dict.fromkeys([*getattr(family, "_labelnames", ()), *sampled])
    return f"`{name}`", family.type, ", ".join(labels), family.documentation


def _metrics():
    rows = sorted(map(_metric_row, metric_families()))
    return table(("metric", "type", "labels", "meaning"), rows)


PARTS = {
    "severities": lambda: meanings_table("severity", member_meanings(Severity)),
    "problem kinds": lambda: meanings_table("kind", dict(sorted(_others(ProblemKind).items()))),
    "warning kinds": lambda: meanings_table("kind", dict(sorted(_warnings(ProblemKind).items()))),
    "refused links": lambda: meanings_table("reason", _class_meanings(*_LINK_ERRORS)),
    "topic states": _topic_states,
    "waiting causes": _waiting_causes,
    "stopping causes": _stopping_causes,
    "mirror warnings": lambda: meanings_table("warning", _warnings(Cause)),
    "group states": lambda: meanings_table("state", member_meanings(SyncState)),
    "verdicts": lambda: meanings_table("verdict", member_meanings(Verdict)),
    "readiness parts": lambda: meanings_table("part", member_meanings(Part), "is ready if"),
    "table states": lambda: meanings_table("state", member_meanings(TableState)),
    "metrics": _metrics,
}
