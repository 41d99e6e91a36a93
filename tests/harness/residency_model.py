"""What each region must hold under residency rules, worked out without the product's code.

Every id, path and value that only one region writes to a key-space has that pair's `stain`, so a
leak shows as text.
"""

import itertools
from typing import NamedTuple

KEY_SPACES = ("vm", "patients", "cards")


def stain(key_space, origin):
    return f"_{key_space}_{origin}_"


class Written(NamedTuple):
    key_space: str
    origin: str
    change: dict


class ResidencyModel:
    """`rules` has each region's `residency.key_spaces`."""

    def __init__(self, rules):
        self.rules = rules
        self.history = []
        self._rounds = itertools.count(1)

    def may_hold(self, region, key_space, origin):
        return region == origin or region in self.rules.get(origin, {}).get(key_space, [region])

    def next_changes(self, origin):
        """Return changes in their JSON form: to entities of its own, and to shared ones."""
        number, start = next(self._rounds), len(self.history)
        for key_space in KEY_SPACES:
            text = stain(key_space, origin)
            own, shared = f"{key_space}/{text}", f"{key_space}/shared"
            earlier = [w.change for w in self.history if w[:2] == (key_space, origin)]
            changes = [
                {"entity": f"{own}{number}", "document": {"by": text}},
                {"entity": own, "add": {"/n": number}},
                {"entity": shared, "add": {"/n": number}, "patch": {f"/{text}": number}},
                {"entity": shared, "insert": {"/tags": [f"{text}{number}"]}},
            ]
            if earlier:
                changes.append({"entity": earlier[0]["entity"], "document": None})
                changes.append({"entity": shared, "discard": earlier[3]["insert"]})
            self.history += [Written(key_space, origin, change) for change in changes]
        return [written.change for written in self.history[start:]]

    def documents(self, region):
        documents = {}
        for key_space, origin, change in self.history:
            if not self.may_hold(region, key_space, origin):
                continue
            if "document" in change:
                documents[change["entity"]] = change["document"]
                continue
            document = documents.setdefault(change["entity"], {})
            document |= {path[1:]: value for path, value in change.get("patch", {}).items()}
            if "add" in change:
                document["n"] = document.get("n", 0) + change["add"]["/n"]
            if "insert" in change:
                document["tags"] = sorted(document.get("tags", []) + change["insert"]["/tags"])
            if "discard" in change:
                document["tags"] = sorted({*document["tags"]} - {*change["discard"]["/tags"]})
        return {name: document for name, document in documents.items() if document is not None}

    def leaks(self, region, content):
        """Return the texts in some bytes that must never reach a region."""
        pairs = {written[:2] for written in self.history}
        allowed = {pair for pair in pairs if self.may_hold(region, *pair)}
        texts = [stain(*pair) for pair in pairs - allowed]
        texts += [f"{name}/" for name in set(KEY_SPACES) - {name for name, _ in allowed}]
        return [text for text in texts if text.encode() in content]
