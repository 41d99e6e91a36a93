"""Finds the rights that applications have at the source and lack at the standby. Pure.

An application is a principal that an ACL of the source allows to use one of the topics.
"""

from collections import defaultdict
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from enum import Enum
from functools import partial
from typing import Any, Final, NamedTuple

from connectors.acls import Acl, Resource
from streams.mirror.model.readiness_rows import AclRow
from streams.mirror.rights.policy import EVERYONE, Hints, Pattern, Policy
from streams.mirror.rights.strimzi import strimzi_notes

_READING: Final = ("READ", "DESCRIBE", "DESCRIBE_CONFIGS")
_USING: Final = ("READ", "WRITE")
_OPERATIONS: Final = {
    Resource.TOPIC: (*_READING, "WRITE", "CREATE", "DELETE", "ALTER", "ALTER_CONFIGS"),
    Resource.GROUP: ("READ", "DESCRIBE", "DELETE"),
    Resource.TRANSACTIONAL_ID: ("WRITE", "DESCRIBE"),
}


class Use(Enum):
    """The operations that matter on a topic of the standby."""

    READ = _READING
    WRITE = ("WRITE",)
    ANY = _OPERATIONS[Resource.TOPIC]


class Scope(NamedTuple):
    """What applications use: each topic's name at the source and at the standby, and groups.

    `written` are those of the source's topics that are known to have had a producer.
    """

    topics: frozenset[tuple[str, str, Use]]
    groups: frozenset[str]
    written: frozenset[str] = frozenset()


class Shortfall(NamedTuple):
    """What the standby lacks.

    Attributes:
        missing: Each right as the ACL that would give it, with the names of the standby.
        grants: The ACLs to add: the source's DENYs that narrow those rights, then the rights.
        obstacles: Why adding them would not do, or might shut others out.
        doubts: What could not be compared.
        notes: What an operator should know, although it fails nothing.
    """

    missing: list[Acl]
    grants: list[Acl]
    obstacles: list[str]
    doubts: list[str]
    notes: Sequence[str] = ()


def compare_rights(source: Policy, target: Policy, scope: Scope, hints: Hints) -> Shortfall:
    """Compare two clusters."""
    needed = {right._replace(name=name): right for right, name in _rights(source, scope, hints)}
    missing = sorted(wanted for wanted in needed if not target.allows(wanted))
    obstacles = [
        f"{target.region} denies {right_text(row)}: remove that ACL, or --ignore the principal"
        for row in acl_rows(filter(target.denies, missing))
    ]
    obstacles += [*filter(None, (target.undecided(wanted[:3]) for wanted in missing))][:1]
    denials, allows = set[Acl](), []
    for wanted in missing:
        narrowing = {
            acl
            for acl in _denials(source, needed[wanted], wanted)
            if acl.principal not in target.own
        }
        if locked_out := sorted({name for acl in narrowing for name in target.locked_out_by(acl)}):
            obstacles.append(
                f"{_text(wanted)} comes with a DENY in {source.region} that would lock out "
                f"{', '.join(locked_out)} in {target.region}: add the ACLs there yourself"
            )
        else:
            denials |= narrowing
            allows.append(wanted)
    doubts = (
        []
        if hints.ignores(EVERYONE)
        else _iam_users(source, target)
        or _unnamed_users(source, target, scope)
        or _unnamed_writers(source, scope)
    )
    doubts += _old_addresses(target, needed)
    grants = [*sorted(denials - target.acls), *allows]
    notes = [*_taken_for_dwcp(source), *_copied_denials(source, target, scope)]
    if target.has_strimzi:
        notes += strimzi_notes(target.region, acl_rows(grants))
    return Shortfall(missing, grants, obstacles, doubts, notes)


def writers_of(policy: Policy, topic: str) -> set[str]:
    """Return the principals that may write to a topic, as far as ACLs tell."""
    pattern = (Resource.TOPIC, topic, False)
    if policy.is_unguarded(pattern):
        return {EVERYONE}
    return {right.principal for right in rights_on(policy, pattern) if right.operation == "WRITE"}


def rights_on(policy: Policy, pattern: Pattern) -> set[Acl]:
    """Return what ACLs allow on a resource, less what they deny."""
    rights = {
        Acl(*pattern, acl.principal, acl.host, operation)
        for acl in policy.covering(pattern)
        for operation in _OPERATIONS[pattern[0]]
        if acl.is_allowed and acl.operation in (operation, "ALL")
    }
    return {right for right in rights if not policy.denies(right)}


def acl_rows(acls: Iterable[Acl]) -> list[AclRow]:
    """Return ACLs as JSON values; those that differ only in their operation share a row."""
    operations = defaultdict(list)
    for acl in acls:
        operations[acl._replace(operation="")].append(acl.operation)
    return [
        {
            "resource": acl.resource,
            "name": acl.name,
            "is_prefix": acl.is_prefix,
            "principal": acl.principal,
            "host": acl.host,
            "is_allowed": acl.is_allowed,
            "operations": names,
        }
        for acl, names in operations.items()
    ]


def right_text(row: Mapping[str, Any]) -> str:
    """Describe one of `acl_rows`, without saying whether it allows or denies."""
    name, host = row["name"] + "*" * row["is_prefix"], row["host"]
    text = f"{', '.join(row['operations'])} on {row['resource']} {name} for {row['principal']}"
    return text if host == "*" else f"{text} from {host}"


def acl_text(row: Mapping[str, Any]) -> str:
    """Describe one of `acl_rows`."""
    return f"{'ALLOW' if row['is_allowed'] else 'DENY'} {right_text(row)}"


def vanished_text(row: Mapping[str, Any]) -> str:
    """Describe one of `acl_rows` that has the `region` and `purpose` of its ledger entry."""
    return f"a {row['purpose']} has disappeared from {row['region']}: {acl_text(row)}"


def _text(right: Acl) -> str:
    return right_text(acl_rows([right])[0])


def _rights(source: Policy, scope: Scope, hints: Hints) -> Iterator[tuple[Acl, str]]:
    """Yield each right of an application, with the name of its resource at the standby."""
    held = partial(_held, source, hints)
    users = set[str]()
    for topic, mirror_topic, use in scope.topics:
        if source.is_unguarded((Resource.TOPIC, topic, False)):
            users.add(EVERYONE)
        for right in held((Resource.TOPIC, topic, False), [EVERYONE]):
            if right.operation in use.value:
                users.update([right.principal] if right.operation in _USING else ())
                yield right, mirror_topic
    for group in scope.groups:
        yield from ((right, group) for right in held((Resource.GROUP, group, False), users))
    # Nothing says which transactional ids an application uses, so all of its ACLs count.
    for pattern in {acl[:3] for acl in source.acls if acl.resource == Resource.TRANSACTIONAL_ID}:
        for right in held(pattern, users):
            if {right, right._replace(operation="ALL")} & source.acls:
                yield right, right.name


def _held(
    policy: Policy, hints: Hints, pattern: Pattern, principals: Collection[str]
) -> Iterator[Acl]:
    for right in rights_on(policy, pattern) if principals else ():
        name = right.principal
        is_meant = name in principals or name == EVERYONE or EVERYONE in principals
        if is_meant and name not in policy.own and not hints.ignores(name):
            yield right


def _denials(source: Policy, right: Acl, wanted: Acl) -> Iterator[Acl]:
    """Yield the DENYs without which a grant would give more than the source does."""
    covering = (
        acl._replace(name=wanted.name, is_prefix=wanted.is_prefix)
        for acl in source.covering(right[:3])
    )
    for acl in (*covering, *source.within(right[:3])):
        if (
            not acl.is_allowed
            and (acl.principal == right.principal or EVERYONE in (acl.principal, right.principal))
            and acl.operation in (right.operation, "ALL")
        ):
            principal = right.principal if acl.principal == EVERYONE else acl.principal
            yield acl._replace(principal=principal, operation=right.operation)


def _taken_for_dwcp(source: Policy) -> Iterator[str]:
    """An application that shares DWCP's login is neither fenced nor granted anything."""
    if names := ", ".join(sorted(source.own)):
        yield f"taken for DWCP in {source.region}, so not treated as an application: {names}"


def _copied_denials(source: Policy, target: Policy, scope: Scope) -> Iterator[str]:
    """A followed DENY also overrides what the standby's owner has allowed a principal."""
    for topic, name in sorted({(topic, name) for topic, name, _ in scope.topics}):
        pattern = (Resource.TOPIC, name, False)
        acls = target.covering(pattern)
        if all(acl.is_allowed or acl[:3] != pattern for acl in acls):
            continue
        readers = {
            acl.principal for acl in acls if acl.is_allowed and acl.operation in ("READ", "ALL")
        }
        for principal in sorted(readers):
            right = Acl(*pattern, principal, "*", "READ")
            original = right._replace(name=topic)
            is_copied_allow = principal in {acl.principal for acl in source.allowing(original)}
            if target.denies(right) and source.denies(original) and not is_copied_allow:
                yield (
                    f"{target.region} allows {_text(right)}, but a DENY that {source.region} has "
                    "too overrides that: a rule that follows ACLs copies it"
                )


def _iam_users(source: Policy, target: Policy) -> list[str]:
    regions = " and ".join(policy.region for policy in (source, target) if policy.uses_iam)
    text = (
        f"DWCP logs in to {regions} with AWS IAM, whose policies no ACL shows: check the "
        f"applications' permissions yourself, then add --ignore '{EVERYONE}' to `dwcp mirror drill`"
    )
    return [text] if regions and target.is_enforced else []


def _unnamed_users(source: Policy, target: Policy, scope: Scope) -> list[str]:
    """Where only the source is open to all, nobody knows who needs a right."""
    uses = [
        *(
            (Resource.TOPIC, topic, name, operation)
            for topic, name, use in scope.topics
            for operation in _USING
            if operation in use.value
        ),
        *((Resource.GROUP, group, group, "READ") for group in scope.groups),
    ]
    for resource, name, target_name, operation in () if source.is_open is False else sorted(uses):
        here, there = (resource, name, False), (resource, target_name, False)
        if not source.covering(here) and not target.allows(Acl(*there, EVERYONE, "*", operation)):
            text = (
                f"everyone may use the {resource} {name} in {source.region}, but not in "
                f"{target.region}, so the applications' principals are unknown: check their "
                f"rights yourself, then add --ignore '{EVERYONE}' to `dwcp mirror drill`"
            )
            return [source.undecided(here) or target.undecided(there) or text]
    return []


def _unnamed_writers(source: Policy, scope: Scope) -> list[str]:
    """Role bindings and super users give access that no ACL shows."""
    for topic in sorted(scope.written):
        if not (writers_of(source, topic) or source.undecided((Resource.TOPIC, topic, False))):
            text = (
                f"no ACL in {source.region} allows writes to {topic}, so its producers are super "
                "users or have roles: check their permissions yourself, then add "
                f"--ignore '{EVERYONE}' to `dwcp mirror drill`"
            )
            return [text]
    return []


def _old_addresses(target: Policy, needed: Collection[Acl]) -> list[str]:
    """Kafka compares the client's address, which usually changes with the region."""
    doubts: dict[str, str] = {}
    for wanted in sorted(right for right in needed if right.host != "*"):
        hosts = {acl.host for acl in target.allowing(wanted)}
        is_open = target.is_unguarded(wanted[:3])
        if not is_open and all(h != "*" and wanted._replace(host=h) in needed for h in hosts):
            doubts.setdefault(
                wanted.principal,
                f"{_text(wanted)} works only from that address: allow the one that it has in "
                f"{target.region}, or --ignore the principal",
            )
    return [*doubts.values()]
