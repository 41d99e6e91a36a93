"""Judges every document that readers get of entities whose writes each saw the earlier ones.

Each must be a state of the plain JSON document, and no reader may go back. Readers may miss states.
It shares no code with the product.
"""

import copy
import enum
import json
from collections import Counter, defaultdict
from typing import Any, NamedTuple

from tests.harness.oracles.json_document import JsonDocument

EXAMPLES_MAX = 2  # of each fault
STEPS_BEFORE = 15  # of the reader's position, shown in an example
STEPS_AFTER = 40


class Fault(enum.StrEnum):
    NEVER_WRITTEN = "never written"
    WENT_BACK = "went back"
    TOO_OLD = "older than its token"
    WRONG_VERDICT = "wrong verdict"
    BEHIND = "stays behind"


class Reader(NamedTuple):
    """`where` is a top-level field and its value; other documents are absent for this reader."""

    region: str
    route: str
    where: tuple[str, Any] | None = None


class Step(NamedTuple):
    """A change and the document after it; `text` tells `true` from `1`."""

    writer: str
    change: dict[str, Any]
    document: Any
    text: str

    def text_for(self, reader):
        is_selected = reader.where is None or reader.where in (self.document or {}).items()
        return self.text if is_selected else "null"


class DocumentHistory:
    """One entity, from before its first change. A refused change is a step that changes nothing."""

    def __init__(self):
        self.model = JsonDocument()
        self.steps = [Step("", {}, None, "null")]

    @property
    def last(self):
        return len(self.steps) - 1

    def write(self, writer, change):
        """Add a change before it is sent."""
        self.model.write(change)
        document = copy.deepcopy(self.model.value)
        self.steps.append(Step(writer, change, document, _text(document)))

    def find(self, reader, text, start):
        """Return the first step from `start` on at which a reader gets this document."""
        numbers = range(start, len(self.steps))
        return next((n for n in numbers if self.steps[n].text_for(reader) == text), None)


class DocumentJudge:
    """Counts what was judged and what was wrong.

    Attributes:
        histories: By entity.
        reached: By reader and entity, the earliest step that explains all that the reader got.
        judged: Documents by route.
        wrong: By fault and route.
    """

    def __init__(self):
        self.histories = defaultdict(DocumentHistory)
        self.reached = Counter()
        self.judged = Counter()
        self.wrong = Counter()
        self.examples = defaultdict(list)

    def see(self, reader, entity, document, token_step=0):
        """Judge a document, or None for an entity that is absent."""
        history = self.histories[entity]
        text = _text(document)
        reached = self.reached[reader, entity]
        self.judged[reader.route] += 1
        if (step := history.find(reader, text, max(reached, token_step))) is not None:
            self.reached[reader, entity] = step
        elif history.find(reader, text, reached) is not None:
            self.note(Fault.TOO_OLD, reader, entity, f"{text} for step {token_step}")
        elif history.find(reader, text, 0) is not None:
            self.note(Fault.WENT_BACK, reader, entity, text)
        else:
            self.note(Fault.NEVER_WRITTEN, reader, entity, text)

    def is_current(self, reader, entity):
        """Tell whether the last document that a reader got is the entity's last."""
        steps = self.histories[entity].steps
        return steps[self.reached[reader, entity]].text_for(reader) == steps[-1].text_for(reader)

    def note(self, fault, reader, entity, got):
        self.wrong[f"{fault}: {reader.route}"] += 1
        if len(self.examples[fault]) < EXAMPLES_MAX:
            reached = self.reached[reader, entity]
            steps = [*enumerate(self.histories[entity].steps)]
            lines = [
                f"{fault}: {reader.route} of {entity} in {reader.region} after {reached}: {got}"
            ]
            lines += [
                f"  {number} {step.writer} {json.dumps(step.change)} -> {step.text}"
                for number, step in steps[max(reached - STEPS_BEFORE, 0) : reached + STEPS_AFTER]
            ]
            self.examples[fault].append("\n".join(lines))

    def describe(self):
        counts = f"{self.wrong.total()} wrong of {self.judged.total()}: {dict(self.wrong)}"
        return "\n".join([counts, *(text for texts in self.examples.values() for text in texts)])


def _text(document):
    return json.dumps(document, sort_keys=True)
