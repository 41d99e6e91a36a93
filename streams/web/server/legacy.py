"""What routes need until they are declared."""
# ruff: noqa
# mypy: ignore-errors

import contextlib
import re
from contextvars import ContextVar

from pydantic import Field, create_model

from streams.web.api.fields import Headers, Query
from streams.web.api.operation import *
from streams.web.server.call import Call

CURRENT = ContextVar("call")


def as_call(request):
    if request is None or isinstance(request, Call):
        return request
    return Call(Operation(request.method, "", ""), request)


def cancelled_on_hang_up():
    call = CURRENT.get(None)
    return call.cancelled_on_hang_up() if call else contextlib.nullcontext()


def outside_queue():
    return CURRENT.get().outside_queue()


def queue_again():
    return CURRENT.get().queue_again()


def is_small_key_write(request):
    return request.method == "POST" and as_call(request).is_small


async def refused_body(request, too_large=""):
    await request.read()


def _key_urgency(query, body):
    if query.model_fields_set:
        return Urgency.WAITING
    return Urgency.URGENT if b'"renew"' in (body or b"") else Urgency.ORDINARY


def legacy_operation(method, path):
    def has(pattern):
        return bool(re.fullmatch(pattern, f"{method} {path}"))

    def model(base, names):
        fields = {n.replace("-", "_"): (str, Field("", alias=n)) for n in names if has(names[n])}
        return create_model("Legacy", __base__=base, **fields) if fields else base

    reads = "GET /(state|watch|answers).*"
    query = dict(
        token=reads + "|POST /state",
        max_staleness_s=reads,
        on_stale=reads,
        where="GET /(state|watch|answers.*)",
        after="GET /(state|kv)",
        changed_from="GET /(kv|answers)/.*",
        waiter="POST /kv/.*",
    )
    headers = {"If-Match": "POST /state|GET /(state|console)/.*", "If-None-Match": "POST /state"}
    options = {}
    for pattern, more in {
        "POST (/state|/logs/{log}(/promote)?|/links/shape|/placements|/mirror/(failover|failback|promote|reverse|cutover|fence|handover|reconcile)|.*/replay)": dict(
            dry_run=DryRun.IN_URL
        ),
        "POST /moves": dict(dry_run=DryRun.IN_BODY),
        r"\w+ (/state|/federation/(grant|release)|/(kv|sessions|demo)/.+|/logs/[^/]+(/snapshot)?)": dict(
            is_audited=False
        ),
        "GET /(console/.*)?": dict(permission=Permission.ANYBODY),
        "GET /": dict(urgency=Urgency.URGENT),
        "GET /watch": dict(urgency=Urgency.WAITING),
        ".* /kv/{key}": dict(urgency=_key_urgency),
        "POST /kv/{key}": dict(
            queue=Queue.KEY_SPACE, body=RawBody(bytes), lifetime=Lifetime("ttl_ms", "value")
        ),
        "POST /state": dict(
            queue=Queue.DATA, body=RawBody(bytes), lifetime=Lifetime("ttl_s", "document")
        ),
        "POST /placements": dict(body=RawBody(bytes)),
        ".*{log}.*": dict(queue=Queue.LOG),
        "POST /logs/{log}|PUT .*snapshot": dict(body=STREAMED),
        ".* /(forecasts|mirror)": dict(shows_entities=False),
        "GET /(entities|federation/(accounts|sync).*|logs|logs/{log}|placements)|POST /federation/(grant|release)": dict(
            may_be_stale=True
        ),
    }.items():
        if has(pattern):
            options |= more
    return Operation(
        method, path, "", query=model(Query, query), headers=model(Headers, headers), **options
    )
