"""Refuses a node of another region what `residency.key_spaces` keeps from that region."""

from streams.security.residency import Residency
from streams.web.server.call import REGION, Call
from streams.web.server.statuses import AnsweredError


def check_residency(call: Call, residency: Residency) -> None:
    """Let such a node read single entities that it may have, and operations that show none."""
    region = call.request.headers[REGION]
    is_kept = residency.kept_from(region)
    if call.operation.shows_entities and (is_kept or residency.clear_text):
        entity_id = call.path.get("entity")
        if entity_id is None or not residency.may_have(region, entity_id):
            setting = "residency.key_spaces" if is_kept else "encryption.clear_text"
            text = f"{setting}: the response could contain data that must not be in {region}"
            raise AnsweredError(403, "Residency", text)
