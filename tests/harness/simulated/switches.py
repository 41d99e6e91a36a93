"""Gives the regions of a simulated `Federation` their `state.merge_rules`."""

from streams.ownership import assignment
from streams.ownership.assignment import CAPABILITIES, MERGE_RULES, NEW_LOGS, ROLES, Member
from streams.state.gossip.rules_switch import RulesSwitch
from transport.messages import RULES_SWITCH

OLD = 0


def member(name, rules, roles=ROLES):
    announced = {MERGE_RULES[rules], NEW_LOGS} if rules else set()
    return Member(name, "", frozenset(), CAPABILITIES | announced, frozenset(roles))


def assigned(*members):
    """Return the first member's assignment, as it reads it."""
    by_id = {one.node: one for one in members}
    own = assignment.assign(by_id, 2)[members[0].node]
    data = assignment.encode_owners(by_id, assignment.assign_state(by_id, 2), own)
    return assignment.decode_assignment(data, ())


def start(federation, **settings):
    """Start regions, each with its `state.merge_rules`, and return their switches."""
    switches = {}
    for name, setting in settings.items():
        federation.kill(name)
        federation.start(name)
        node = federation[name].node
        if setting == OLD:
            node.lacking = {RULES_SWITCH}
            continue
        switches[name] = switch = RulesSwitch(node.exchange, setting)
        switch.assign(assigned(member(node.host, setting or 1)))
        node.spawn(switch.run())
    return switches


def waits(switch):
    return "; ".join(switch.to_json()["troubles"])
