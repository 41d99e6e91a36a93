"""What the manual promises about lifetimes, for writes that each have seen the ones before."""

from tests.harness.oracles.json_document import JsonDocument


class ExpiringDocument:
    def __init__(self):
        self._document, self._ttl_s, self._written_s = JsonDocument(), None, 0

    def read(self, now_s):
        has_expired = self._ttl_s is not None and now_s >= self._written_s + self._ttl_s
        return None if has_expired else self._document.value

    def write(self, change, now_s):
        """Apply a Kafka producer's change, and tell whether it was accepted."""
        is_delete = change.get("document", {}) is None
        if is_delete or ("document" in change and self.read(now_s) is None):
            self._document, self._ttl_s = JsonDocument(), None
        self._written_s = now_s
        if change.keys() == {"ttl_s"} and self._document.value is None:
            return False
        if not self._document.write(change):
            return False
        self._ttl_s = change.get("ttl_s", self._ttl_s)
        return True
