"""ACLs in one line each: `[deny] bob[@10.0.0.1] READ,WRITE topic orders*`."""

from connectors.acls import Acl, Resource
from connectors.memory import MemoryLog

APPLICATIONS = (
    "shop WRITE topic t",
    "shop WRITE transactional-id shop-*",
    "billing READ topic t",
    "billing READ group billing",
)


def acls(*lines):
    result = set()
    for line in lines:
        *deny, who, operations, resource, name = line.split()
        user, _, host = who.partition("@")
        is_prefix = name.endswith("*") and name != "*"
        pattern = Resource(resource), name[:-1] if is_prefix else name, is_prefix
        for operation in operations.split(","):
            result.add(Acl(*pattern, f"User:{user}", host or "*", operation, not deny))
    return result


def of_rows(rows):
    """Return the ACLs in a command's JSON."""
    return {
        Acl(*((row | {"operation": operation})[name] for name in Acl._fields))
        for row in rows
        for operation in row["operations"]
    }


async def enforce(cluster, *lines):
    """Give a cluster in memory an authorizer, and exactly these ACLs."""
    cluster.has_authorizer, cluster.acls, cluster.other_acls = True, set(), set()
    await MemoryLog(cluster).change_acls([*acls(*lines)], [])


async def stored(cluster):
    return {*(await MemoryLog(cluster).authorizer()).acls}
