"""Reads and writes the marks of mirror topics; see `streams.mirror.model.marks`.

A topic whose name does not show its source region also gets a mark by name. A topic with such a
mark is not served to other regions.
"""

from collections.abc import Callable, Collection, Iterator, Mapping
from typing import Any, Final

from streams.mirror.model.marks import MARKS, Marks, mark_key
from streams.mirror.model.origin_rules import Federation
from streams.mirror.rules.rules import Rules
from streams.mirror.topics.origin_store import OriginStore
from streams.mirror.topics.saved_settings import SavedSettings
from streams.mirror.topics.topic import MirroredTopic
from streams.settings_keys import SettingPrefix
from streams.settings_topic import SettingsView

_RENAMED: Final = SettingPrefix.MIRROR_RENAMED  # `Rules.renamed`
_SAME_NAMED: Final = SettingPrefix.SAME_NAME  # `Rules.same_named`


class MarkStore:
    """A cluster's marks; those by name go to its `rules`.

    Attributes:
        refresh: Reads what has been marked by now; raises LogError.
        save: Writes marks, and reads them back with all that other nodes wrote before; likewise.
    """

    def __init__(
        self, view: SettingsView, rules: Rules, federation: Callable[[], Federation]
    ) -> None:
        self.marks = Marks()
        self.origins = OriginStore(view, federation)
        self.rules = rules
        self.saved_settings = SavedSettings(view)
        self.view = view
        self.refresh, self.save = view.catch_up, view.save
        view.subscribe(MARKS, self.marks.load, self.marks.clear)
        view.subscribe(_SAME_NAMED, lambda name, _: rules.same_named.add(name))
        view.subscribe_deletions(_SAME_NAMED, rules.same_named.discard)
        view.subscribe(_RENAMED, self._on_renamed)

    def marked(self, source: str) -> Iterator[tuple[str, str]]:
        """Yield the mirror topic and source topic of each mark of any kind for a source region."""
        yield from self.marks.of_source(source)
        for region, _, name in (mark.partition("/") for mark in self.rules.same_named):
            if region == source:
                yield name, name
        for target, (region, name) in self.rules.renamed.items():
            if region == source:
                yield target, name

    async def forget(self, source: str, targets: Mapping[str, Collection[str]]) -> None:
        """Delete all marks of some mirror topics, given by source topic; raises LogError."""
        keys = []
        for name, names in targets.items():
            for target in names:
                keys.append(mark_key(target, (source, name)))
                if target == name:
                    keys.append(f"{_SAME_NAMED}{source}/{name}")
                    keys += self.saved_settings.keys_of(name)
                if self.rules.renamed.get(target) == (source, name):
                    keys.append(_RENAMED + target)
        await self.view.delete(keys)

    def name_mark(self, topic: MirroredTopic) -> dict[str, Any]:
        """Return the setting that marks a mirror topic by name, if it needs one and has none."""
        rule, name = topic.rule, "/".join(topic.source_ref)
        if rule.rename and self.rules.renamed.get(topic.target_name) != topic.source_ref:
            return {_RENAMED + topic.target_name: topic.source_ref}
        is_unmarked = rule.same_name and name not in self.rules.same_named
        return {_SAME_NAMED + name: True} if is_unmarked else {}

    def _on_renamed(self, target: str, origin: Any) -> None:
        if origin is None:
            self.rules.renamed.pop(target, None)
        else:
            self.rules.note_renamed(target, origin)
