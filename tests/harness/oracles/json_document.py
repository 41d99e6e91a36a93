"""What a user expects of an entity whose writes each saw the earlier ones: a plain JSON document.

It shares no code with the product.
"""

import copy
import json
from fractions import Fraction

OPERATIONS = ("patch", "add", "concurrent", "insert", "discard", "remove")


class RefusedError(Exception):
    """The change does not fit the document."""


def split(path):
    return tuple(name.replace("~1", "/").replace("~0", "~") for name in path.split("/")[1:])


def operations(change):
    """Return (operation, names, value) of a change in its JSON form, outer paths first."""
    listed = []
    for operation in OPERATIONS:
        for path in change.get(operation, ()):
            value = None if operation == "remove" else change[operation][path]
            values = value if operation in ("insert", "discard") else [value]
            listed += [(operation, split(path), one) for one in values]
    paths = {names for _, names, _ in listed}
    return sorted(listed, key=lambda one: sum(one[1][:n] in paths for n in range(len(one[1]))))


class JsonDocument:
    """One entity.

    Attributes:
        value: None while there is no entity.
        typed: The paths of counters, sets and concurrent fields, which a put may leave.
        is_deleted: Since less than a week.
    """

    def __init__(self, value=None, typed=()):
        self.value = value
        self.typed = set(typed)
        self.is_deleted = False

    def write(self, change):
        """Apply a change in its JSON form, and tell whether it was accepted."""
        if "document" in change:
            self._put(copy.deepcopy(change["document"]))
            return True
        if self.is_deleted:
            return False
        trial = JsonDocument(copy.deepcopy(self.value or {}), self.typed)
        try:
            for operation, names, value in operations(change):
                trial._edit(operation, names, copy.deepcopy(value))
        except RefusedError:
            return False
        if self.value is not None or trial.value or change.keys() & set(OPERATIONS[:-1]):
            self.value, self.typed = trial.value, trial.typed
        return True

    def _put(self, document):
        kept = set()
        for names in sorted(self.typed) if document is not None else ():
            if not mentions(document, names):
                kept.add(names)
        for names in kept:
            source, target = self.value, document
            for name in names[:-1]:
                source, target = source[name], target.setdefault(name, {})
            target[names[-1]] = source[names[-1]]
        self.value, self.typed, self.is_deleted = document, kept, document is None

    def _edit(self, operation, names, value):
        parent, array = self.value, None
        for depth, name in enumerate(names):
            if isinstance(parent, list) and array is None:
                array = names[:depth]
            key = _key(parent, name, may_append=operation != "remove")
            current = parent[key] if isinstance(parent, list) else parent.get(key)
            if depth == len(names) - 1:
                break
            if not isinstance(current, dict | list):
                if operation == "remove":
                    self._untype(array)
                    return
                if current is not None:
                    raise RefusedError
                current = parent[key] = {}
            parent = current
        if operation != "remove":
            parent[key] = _new_value(operation, current, value)
        elif isinstance(parent, list) or key in parent:
            del parent[key]
        self._untype(array or (names if operation in ("patch", "remove", "concurrent") else None))
        if operation not in ("patch", "remove") and not array:
            self.typed.add(names)

    def _untype(self, names):
        if names is not None:
            self.typed = {other for other in self.typed if other[: len(names)] != names}


def mentions(document, names):
    for name in names:
        if not isinstance(document, dict):
            return True
        if name not in document:
            return False
        document = document[name]
    return True


def _key(parent, name, *, may_append):
    if isinstance(parent, dict):
        return name
    if name == "-" and may_append:
        parent.append(None)
        return len(parent) - 1
    if name not in map(str, range(len(parent))):
        raise RefusedError
    return int(name)


def _new_value(operation, current, value):
    if operation == "patch":
        return value
    if operation == "concurrent":
        return [value]
    if operation == "add":
        if isinstance(current, bool) or not isinstance(current, int | float | None):
            raise RefusedError
        total = Fraction(str(current or 0)) + Fraction(str(value))
        return int(total) if total.denominator == 1 else float(total)
    if not isinstance(current, list | None):
        raise RefusedError
    members = {member_text(member) for member in current or ()}
    (members.add if operation == "insert" else members.discard)(member_text(value))
    return [json.loads(member) for member in sorted(members)]


def member_text(value):
    return json.dumps(value, sort_keys=True, separators=(",", ":"), ensure_ascii=False)
