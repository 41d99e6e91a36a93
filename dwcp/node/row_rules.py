"""Derives the residency rules of tables' rows from those of their input topics."""

from streams.federation.directory import Directory
from streams.federation.peers import Peers
from streams.mirror.model.origin_rules import Federation
from streams.mirror.topics.origin_store import OriginStore
from streams.security.copy_notices import CopyNotices
from streams.security.gate import Restrictions
from streams.security.io.table_marks import TableMarks
from streams.settings_topic import SettingsView


class RowRules:
    """Binds a table's rows as its input is bound, also by what that has inherited as a copy.

    It reads the inherited rules by itself, because the mirror may run on another node.

    Attributes:
        marks: The topics that are or were inputs.
    """

    def __init__(self, view: SettingsView, peers: Peers, directory: Directory) -> None:
        self.marks = TableMarks(view)
        self._origins = OriginStore(view, self._federation, self.marks)
        self._peers = peers
        self._directory = directory

    def added_to(self, announced: Restrictions, notices: CopyNotices) -> Restrictions:
        """Return the region's restrictions, with the rules for the key-spaces of its tables."""
        return self._origins.with_tables(announced, self._peers.region, notices)

    def is_copy(self, topic: str) -> bool:
        """Tell whether a mirror has filled a topic."""
        return bool(self._origins.rules.of(topic))

    def _federation(self) -> Federation:
        """`Membership` knows its regions only later, when it has published our rules already."""
        entries = self._directory.entries
        others = {*self._peers.known, *entries} - {self._peers.region}
        return {name: entries[name].residency if name in entries else None for name in others}
