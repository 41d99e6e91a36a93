"""Reads and writes the marks of mirror topics; see `streams.mirror.model.marks`.

A topic whose name does not show its source region also gets a mark by name, which older releases
read too. A topic with such a mark is not served to other regions.
"""

from typing import Any, Final

from streams.mirror.model.marks import MARKS, Marks
from streams.mirror.rules.rules import Rules
from streams.mirror.topics.topic import MirroredTopic
from streams.settings_topic import SettingsView

_RENAMED: Final = "mirror-renamed/"  # of keys in dwcp.settings: `Rules.renamed`
_SAME_NAMED: Final = "same-name/"  # `Rules.same_named`


class MarkStore:
    """A cluster's marks; those by name go to its `rules`.

    Attributes:
        refresh: Reads what has been marked by now; raises LogError.
        save: Writes marks, and reads them back with all that other nodes wrote before; likewise.
    """

    def __init__(self, view: SettingsView, rules: Rules) -> None:
        self.marks = Marks()
        self.rules = rules
        self.refresh, self.save = view.catch_up, view.save
        view.subscribe(MARKS, self.marks.load, self.marks.clear)
        view.subscribe(_SAME_NAMED, lambda name, _: rules.same_named.add(name))
        view.subscribe(_RENAMED, rules.note_renamed)

    def name_mark(self, topic: MirroredTopic) -> dict[str, Any]:
        """Return the setting that marks a mirror topic by name, if it needs one and has none."""
        rule, name = topic.rule, "/".join(topic.source_ref)
        if rule.rename and self.rules.renamed.get(topic.target_name) != topic.source_ref:
            return {_RENAMED + topic.target_name: topic.source_ref}
        is_unmarked = rule.same_name and name not in self.rules.same_named
        return {_SAME_NAMED + name: True} if is_unmarked else {}
