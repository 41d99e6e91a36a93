"""Gives the regions of a simulated `Federation` their `state.merge_rules`."""

from connectors.log import NewRecord
from schemas.state_records import MARK
from streams import topics
from streams.ownership import assignment
from streams.ownership.assignment import CAPABILITIES, MERGE_RULES, NEW_LOGS, ROLES, Member
from transport.messages import REQUIRED

OLD = 0


def member(name, rules, roles=ROLES):
    announced = {MERGE_RULES[rules], NEW_LOGS}
    return Member(name, "", frozenset(), CAPABILITIES | announced, frozenset(roles))


def assigned(*members):
    """Return the first member's assignment, as it reads it."""
    by_id = {one.node: one for one in members}
    own = assignment.assign(by_id, 2)[members[0].node]
    data = assignment.encode_owners(by_id, assignment.assign_state(by_id, 2), own)
    return assignment.decode_assignment(data, ())


def launch(region, setting):
    """Start one more node. With `None` its file lacks the setting; peers refuse an `OLD` one."""
    node = region.launch(state={"merge_rules": setting} if setting else {})
    if setting == OLD:
        node.lacking |= REQUIRED
    return node


async def start(federation, **settings):
    """Restart regions whose logs are not new, and return their switches."""
    for name, setting in settings.items():
        region = federation[name]
        region.kill()
        if not region.slots:
            region.cluster.append(topics.STATE, 0, NewRecord(None, MARK))
        launch(region, setting)
    await federation.sleep(0)
    return {name: federation[name].node.switch for name in settings}


def waits(switch):
    return "; ".join(switch.to_json()["troubles"])
