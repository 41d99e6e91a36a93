"""Decides as Kafka's authorizers do, by the ACLs of a cluster without a cutover's fence. Pure."""

from collections import defaultdict
from collections.abc import Sequence
from typing import Final, NamedTuple

from connectors.acls import Acl, Authorizer, Resource
from streams import topics
from streams.mirror.rights.receipts import receipt, receipted

EVERYONE: Final = "User:*"
_IMPLIED_BY: Final = {
    "DESCRIBE": ("READ", "WRITE", "DELETE", "ALTER"),
    "DESCRIBE_CONFIGS": ("ALTER_CONFIGS",),
}

Pattern = tuple[Resource, str, bool]
"""The first three fields of an `Acl`."""


class Hints(NamedTuple):
    """What an operator knows, and Kafka does not say.

    Attributes:
        ignore: Principals that are no applications; `*` for all.
        open: Regions with `allow.everyone.if.no.acl.found=true`; `closed` those without.
    """

    ignore: Sequence[str] = ()
    open: Sequence[str] = ()
    closed: Sequence[str] = ()

    def ignores(self, principal: str) -> bool:
        """Tell whether a principal is left out."""
        return principal in self.ignore or "*" in self.ignore


class Policy:
    """One cluster at one moment.

    Attributes:
        stored: All its ACLs; `fence` are those with a receipt, and `acls` its owner's.
        is_open: Whether everyone may use a resource without ACLs; None if that is unknown.
        own: DWCP's principals.
        uses_iam: See `Authorizer`.
        has_strimzi: Strimzi's User Operator may delete the ACLs that we add.
    """

    def __init__(
        self, region: str, authorizer: Authorizer | None, hints: Hints, *, has_strimzi: bool = False
    ) -> None:
        self.region = region
        self.is_enforced = authorizer is not None
        self.has_strimzi = has_strimzi
        acls, self.is_open, principal, self.uses_iam = authorizer or Authorizer((), is_open=True)
        if self.is_open is None and region in (*hints.open, *hints.closed):
            self.is_open = region in hints.open
        self.stored = frozenset(acls)
        self.fence = receipted(acls)
        self.acls = self.stored - self.fence - {*map(receipt, self.fence)}
        self._by_pattern: dict[Pattern, list[Acl]] = defaultdict(list)
        for acl in sorted(self.acls):
            self._by_pattern[_normal(acl[:3])].append(acl)
        self._prefix_sizes = {len(name) for _, name, is_prefix in self._by_pattern if is_prefix}
        # A certificate or a token does not show our principal, but the ACLs of a node do.
        positions = (Resource.TOPIC, topics.MIRROR, False)
        self.own = {principal} - {""} | {
            acl.principal
            for acl in self.acls
            if acl.resource == Resource.TRANSACTIONAL_ID
            and acl.name.startswith("dwcp-")
            and acl.principal != EVERYONE
            and acl.is_allowed
            and not self.denies(acl._replace(operation="WRITE"))
            and self.allows(Acl(*positions, acl.principal, acl.host, "WRITE"))
        }

    def covering(self, pattern: Pattern) -> list[Acl]:
        """Return the ACLs that apply to every name of a pattern."""
        resource, name, _ = pattern = _normal(pattern)
        patterns = {pattern, *((resource, name[:size], True) for size in self._prefix_sizes)}
        return [acl for key in sorted(patterns) for acl in self._by_pattern.get(key, ())]

    def is_unguarded(self, pattern: Pattern) -> bool:
        """Tell whether everyone may use a resource, because it has no ACL in an open cluster."""
        return bool(self.is_open) and not self.covering(pattern)

    def within(self, pattern: Pattern) -> list[Acl]:
        """Return the ACLs that apply to only some names of a pattern."""
        resource, name, is_prefix = pattern = _normal(pattern)
        return [
            acl
            for acl in (self.acls if is_prefix else ())
            if acl.resource == resource
            and acl.name.startswith(name)
            and _normal(acl[:3]) != pattern
        ]

    def denies(self, right: Acl) -> bool:
        """Tell whether a DENY stands against a right, so that no ALLOW can give it."""
        return any(
            not acl.is_allowed
            and acl.principal in (right.principal, EVERYONE)
            and acl.host in (right.host, "*")
            and acl.operation in (right.operation, "ALL")
            for acl in self.covering(right[:3])
        )

    def allows(self, right: Acl) -> bool:
        """Tell whether a principal has a right from some host: a standby has other hosts."""
        if self.is_unguarded(right[:3]):
            return True
        return not self.denies(right) and bool(self.allowing(right))

    def allowing(self, right: Acl) -> list[Acl]:
        """Return the ALLOWs that give a permission, whatever their hosts."""
        operations = (right.operation, "ALL", *_IMPLIED_BY.get(right.operation, ()))
        return [
            acl
            for acl in self.covering(right[:3])
            if acl.is_allowed
            and acl.principal in (right.principal, EVERYONE)
            and acl.operation in operations
        ]

    def locked_out_by(self, denial: Acl) -> list[str]:
        """Return the principals that would lose a permission if a DENY were added."""
        narrower = self.within(denial[:3])
        principals = {denial.principal}
        if denial.principal == EVERYONE:
            principals.update(acl.principal for acl in (*self.covering(denial[:3]), *narrower))
        patterns = {acl[:3] for acl in (denial, *narrower)}
        return [
            principal
            for principal in sorted(principals)
            if any(
                self.allows(Acl(*pattern, principal, denial.host, denial.operation))
                for pattern in patterns
            )
        ]

    def lacks(self, acl: Acl) -> bool:
        """Tell whether an ACL is absent, and the owner's ACLs do not have the same effect."""
        if acl in self.stored:
            return False
        if acl.is_allowed:
            return not self.allows(acl)
        return bool(self.undecided(acl[:3]) or self.locked_out_by(acl))

    def undecided(self, pattern: Pattern) -> str:
        """Ask for the hint without which nothing can be said about a resource; else empty."""
        if self.is_open is not None or self.covering(pattern):
            return ""
        return (
            f"no ACL in {self.region} covers the {pattern[0]} {pattern[1]}, and Kafka hides "
            f"allow.everyone.if.no.acl.found: add --open {self.region} if it is true there, "
            f"or else --closed {self.region}"
        )


def _normal(pattern: Pattern) -> Pattern:
    return (pattern[0], "", True) if pattern[1:] == ("*", False) else pattern
