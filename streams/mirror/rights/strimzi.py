"""Declares ACLs to Strimzi's User Operator, which deletes all others. Pure."""

import json
from collections import defaultdict
from collections.abc import Iterable, Mapping
from typing import Any

from streams.mirror.rights.policy import EVERYONE


def strimzi_notes(region: str, grants: Iterable[Mapping[str, Any]]) -> list[str]:
    """Warn that these `acl_rows` will not last, and spell them for each principal's KafkaUser."""
    rules = defaultdict(list)
    for row in grants:
        if not strimzi_ignores(row["principal"]):
            rules[row["principal"]].append(_kafka_user_rule(row))
    if not rules:
        return []
    warning = (
        f"if Strimzi's User Operator manages {region}, it deletes these grants within minutes: "
        "add the following rules to spec.authorization.acls"
    )
    # JSON is YAML too, and quotes every name.
    return [warning, *(f"KafkaUser of {user}: {json.dumps(rules[user])}" for user in sorted(rules))]


def strimzi_ignores(principal: str) -> bool:
    """Tell whether the User Operator leaves a principal's ACLs alone."""
    return principal in (EVERYONE, "User:ANONYMOUS")


def _kafka_user_rule(row: Mapping[str, Any]) -> dict[str, Any]:
    rule: dict[str, Any] = {
        "resource": {
            "type": row["resource"].replace("-id", "Id"),
            "name": row["name"],
            "patternType": "prefix" if row["is_prefix"] else "literal",
        },
        "operations": [name.title().replace("_", "") for name in row["operations"]],
    }
    if row["host"] != "*":
        rule["host"] = row["host"]
    if not row["is_allowed"]:
        rule["type"] = "deny"
    return rule
