"""What a notice says of a rule that a mirror topic has inherited. Pure; see `io.notices`."""

import hashlib
import json
from collections.abc import Mapping

from streams.security.gate import Restrictions

CopyNotices = Mapping[str, frozenset[str]]
"""The digests of a copy's rules, by the digest of its name."""


def digest(text: str) -> str:
    """Return what stands for a name in a topic that services and peers may read."""
    return hashlib.sha256(text.encode()).hexdigest()[:16]


def rule_digest(region: str, topic: str, restrictions: Restrictions | None) -> str:
    """Return what stands for an origin's rule; empty unless it is known to restrict."""
    if restrictions is None or restrictions == Restrictions():
        return ""
    rules = [dict(restrictions.topics), dict(restrictions.key_spaces), restrictions.clear_text]
    return digest(json.dumps([region, topic, *rules, restrictions.is_replicated]))
