"""Looks for marks where they must not be: in topics, log lines and answers."""

import asyncio
from urllib.parse import quote

from tests.harness.oracles.marks import SERVED
from tests.harness.oracles.service_log import BrokenPromiseError
from tests.harness.simulated.marked.search import Search
from tests.harness.simulated.together.load import Load

_WITHOUT_CONTENT = (
    *("/status", "/metrics", "/audit", "/events", "/overview", "/federation"),
    *("/consensus", "/mirror", "/baselines", "/logs"),
)
_READS = ("/state", "/entities", "/deadletters", "/kv")


class Inspection(Load):
    def __init__(self, run, master_keys_path):
        super().__init__(run)
        self.model = run.model
        self.search = Search(self.world, master_keys_path)
        self._event_count = 0

    def search_stores(self):
        """Judge the records and log lines that are new."""
        for region, topic, (mark, key_id) in self.search.new_sightings():
            place = f"{topic} of {region}"
            self._require_allowed(region, mark, "topics hold only what they may", place)
            if topic == "dwcp.audit":
                raise self._breach("no content is audited", mark, place)
            if self.model.is_secret(mark) and not key_id:
                raise self._breach("Kafka gets only ciphertext", mark, place)
            self.run.judged[f"marks in {_family_of(topic)}"] += 1
        events = self.world.events[self._event_count :]
        self._event_count += len(events)
        for _, node, entry in events:
            self._require_none(repr(entry).encode(), "no content is logged", f"{node}: {entry}")
            self.run.judged["log lines"] += 1
            self.run.judged["state transfers"] += entry["event"] == "state.taken"

    async def search_answers(self, region):
        """Ask a region for all that it has, and for all that it can get from the others."""
        logs = [f"/logs/votes-{name}" for name in self.model.regions]
        paths = [*_READS, *logs]
        paths += [f"/answers{path}" for path in paths]
        for write in self._some_withheld(region):
            path = f"/state/{quote(write.place, safe='')}"
            paths.append(f"/answers{path}")
            if token := self.run.writers.tokens.get(write):
                paths.append(f"{path}?token={token}&on_stale=forward")
        await asyncio.gather(*(self._read(region, path) for path in paths))
        for path in _WITHOUT_CONTENT:
            answer = await self.run.call(region, "GET", path)
            self._require_none(answer.body, "status shows no content", f"{path} of {region}")
            self.run.judged["status answers"] += answer.status == 200

    async def served(self, region):
        """Return the marks in a region's entities and keys."""
        marks = set()
        for path in ("/state", "/kv"):
            answer = await self.run.persist(region, "GET", path)
            marks |= {mark for mark, key_id in self._judge(region, path, answer) if not key_id}
        return marks

    async def _read(self, region, path):
        answer = await self.run.call(region, "GET", path)
        is_relayed = path.startswith("/answers") or "on_stale" in path
        family = "relayed answers" if is_relayed else "answers"
        self.run.judged[f"marks in {family}"] += len(self._judge(region, path, answer))

    def _judge(self, region, path, answer):
        self.search_stores()  # for new keys
        # An answer may repeat the id that its caller has named.
        found = [one for one in sorted(self.search.sightings(answer.body)) if one.mark not in path]
        for mark, _ in found:
            promise = "answers hold only what they may"
            self._require_allowed(region.name, mark, promise, f"{path} of {region}")
        return found

    def _some_withheld(self, region):
        served = (write for write in self.model.writes if write.kind in SERVED)
        withheld = [write for write in served if region.name not in write.audience]
        return self.dice.sample(withheld, min(3, len(withheld)))

    def _require_allowed(self, region, mark, promise, place):
        if not self.model.may_hold(region, mark):
            raise self._breach(promise, mark, place)

    def _require_none(self, data, promise, place):
        if found := self.search.sightings(data):
            raise self._breach(promise, min(found).mark, place)

    def _breach(self, promise, mark, place):
        audiences = {write: sorted(write.audience) for write in self.model.writes_of(mark)}
        return BrokenPromiseError(promise, f"{mark} is in {place}; allowed: {audiences}")


def _family_of(topic):
    """Return one name for a topic and its like in other regions."""
    before, dwcp, name = topic.partition("dwcp.")
    if not dwcp:
        return ("topics", "copies", "copies of copies")[min(topic.count("."), 2)]
    return f"{'copies of ' * bool(before)}dwcp.{name.partition('.votes')[0]}"
