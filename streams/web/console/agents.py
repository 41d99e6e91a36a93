"""What Faust's own monitor counts, by agent."""

from collections.abc import Iterable
from typing import Any, Final

from streams.web.faust_pages import assigned_partitions

_RECENT: Final = 100

Json = dict[str, Any]


def monitor_json(app: Any) -> Json:
    """Return what the Faust application's monitor counts, as JSON values.

    Faust's own `/stats` shares its address with the console; this says the same in a few lines.
    """
    monitor = app.monitor
    return {
        "agents": [_agent_json(app, agent) for agent in app.agents.values()],
        "events_total": monitor.events_total,
        "events_active": monitor.events_active,
        "events_s": monitor.events_s,
        "run_time_s": monitor.events_runtime_avg,
        "commit_s": _quantiles(monitor.commit_latency),
        "send_errors": monitor.send_errors,
        "rebalances": monitor.rebalances or 0,
        "rebalance_s": monitor.rebalance_end_avg,
        "tables": {name: dict(state.asdict()) for name, state in monitor.tables.items()},
    }


def _agent_json(app: Any, agent: Any) -> Json:
    monitor, topics = app.monitor, sorted(agent.get_topic_names())
    streams = [actor.stream for actor in agent._actors]  # noqa: SLF001 - Faust has no accessor
    ends, read = monitor.tp_end_offsets, monitor.tp_read_offsets
    unread = sum(
        max(0, ends.get(tp, 0) - read[tp] - 1)
        for tp in assigned_partitions(app)
        if tp.topic in topics and tp in read
    )
    return {
        "agent": agent.name.rpartition(".")[2],
        "topics": topics,
        "received": monitor.events_by_agent[agent.name],
        "waiting": unread if topics else sum(stream.channel.queue.qsize() for stream in streams),
    }


def _quantiles(seconds: Iterable[float]) -> dict[str, float | None]:
    recent = sorted(list(seconds)[-_RECENT:])
    if not recent:
        return {"p50": None, "p99": None}
    return {"p50": recent[len(recent) // 2], "p99": recent[len(recent) * 99 // 100]}
