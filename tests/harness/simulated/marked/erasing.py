"""Erases subjects, and checks what regions serve and can decrypt once they have confirmed."""

import asyncio
import json
from dataclasses import dataclass
from urllib.parse import urlencode

from tests.harness.erasures import carried_out, erase
from tests.harness.oracles.marks import SERVED, Kind, Write
from tests.harness.oracles.service_log import require
from tests.harness.simulated.marked.search import destroyed_keys, stored_keys
from tests.harness.simulated.together.load import Load, eventually


@dataclass(eq=False)
class Erasure:
    """A request, the region that took it, and the writes that it has to erase and to spare."""

    subject: str
    region: object
    stale: list
    request: str = ""
    fresh: Write | None = None


class Erasing(Load):
    def __init__(self, run):
        super().__init__(run)
        self._pending = []
        self._confirmed = []

    async def erase(self):
        await self._request(self._choose(self.dice.choice(self.run.members)))

    async def erase_behind_a_cut(self):
        """A region that cannot have heard of the request goes on writing to the subject."""
        asked, absent = self.dice.sample(self.run.members, 2)
        self.run.note(f"{absent} is cut off", "erasures behind a cut")
        for other in self.world:
            if other is not absent:
                self.world.cut(absent.name, other.name)
        erasure = self._choose(asked)
        await self._request(erasure)
        await carried_out(asked, erasure.request)
        writers = self.run.writers
        erasure.fresh = await writers.put(asked, erasure.subject)
        late = [
            await writers.put(absent, erasure.subject),
            await writers.produce(absent, f"{erasure.subject}/visit"),
        ]
        erasure.stale += [write for write in late if write.is_acknowledged]
        for write in late:
            write.is_erased = True
        erasure.fresh.is_replaced = False  # although the stale put is later by the clock
        require(erasure in self._pending, "an erasure waits for a silent region", erasure.subject)
        await asyncio.sleep(self.dice.uniform(0, 2))
        self.world.heal()

    async def follow(self):
        """Ask for the confirmations of pending erasures; return the reasons why some still lack."""
        waiting = []
        for erasure in list(self._pending):
            if erasure.region not in self.run.members:  # the request may be lost with it
                self._pending.remove(erasure)
                continue
            query = {"subject": erasure.subject, "request": erasure.request, "wait_s": 0}
            path = f"/keys/remains?{urlencode(query | {'search_s': 1})}"
            answer = await self.run.call(erasure.region, "GET", path)
            report = json.loads(answer.body.splitlines()[-1]) if answer.status == 200 else {}
            rows = report.get("regions", [])
            if rows and all(row["stage"] == "confirmed" for row in rows):
                await self._on_confirmed(erasure, rows)
            else:
                waiting.append((erasure.subject, rows or answer))
        return waiting

    async def judge(self):
        await eventually("all regions confirm an erasure", self.follow)

    async def remains(self, regions=None, erasures=None, *, may_mirrors_lag=False):
        """Return what regions serve or can decrypt of erased writes."""
        stale = {w.value: w for erasure in erasures or self._confirmed for w in erasure.stale}
        search, found = self.run.inspection.search, []
        self.run.inspection.search_stores()
        sightings = {s for topics in search.seen.values() for ss in topics.values() for s in ss}
        for region in regions or self.run.members:
            served = await self.run.inspection.served(region)
            found += [f"{region} serves {stale[mark]}" for mark in sorted(served & stale.keys())]
            topics_by_key = stored_keys(region)
            for key_id in destroyed_keys(region) if may_mirrors_lag else ():
                topics_by_key.pop(key_id, None)
            found += [
                f"{region} can decrypt {stale[mark]} with a key in {topics_by_key[key_id]}"
                for mark, key_id in sorted(sightings)
                if mark in stale and key_id in topics_by_key
            ]
        return found

    def _choose(self, region):
        """Choose a subject that has much to erase, and no write with an unknown outcome."""
        writes = [w for w in self.run.model.writes if w.kind in (*SERVED, Kind.KEY)]
        unsure = {w.subject for w in writes if not w.is_acknowledged} | self.run.writers.contested
        key_space = self.dice.choice(["patients", "patients", "cards", "cards", "vms"])
        subjects = [w.subject for w in writes if w.subject.startswith(key_space)]
        subject = self.dice.choice([subject for subject in subjects if subject not in unsure])
        self.run.writers.contested.add(subject)
        return Erasure(subject, region, [write for write in writes if write.subject == subject])

    async def _request(self, erasure):
        self.run.note(f"{erasure.region} erases {erasure.subject}", "erasures")
        for write in erasure.stale:
            write.is_erased = True
        self._pending.append(erasure)
        _, report = await erase(self.dice.choice(erasure.region.nodes), erasure.subject, wait_s=2)
        require(report.get("request"), "an erasure is stored", report)
        erasure.request = report["request"]
        if report["regions"] and not report["waiting"]:
            await self._on_confirmed(erasure, report["regions"])

    async def _on_confirmed(self, erasure, rows):
        self.run.note(f"the erasure of {erasure.subject} is confirmed")
        self._pending.remove(erasure)
        self._confirmed.append(erasure)
        # The asked region may not have heard of a newcomer, which then has until the end.
        names = {row["region"] for row in rows} | self.run.founders
        regions = [region for region in self.run.members if region.name in names]
        # Only the mirror writes a copy of dwcp.keys. The check at the end demands that it has.
        found = await self.remains(regions, [erasure], may_mirrors_lag=True)
        require(not found, "a confirmed erasure leaves nothing", found)
        self.run.judged.update(f"erased {write.kind}" for write in erasure.stale)
        write = erasure.fresh or await self.run.writers.put(
            self.dice.choice(regions), erasure.subject
        )
        self.run.judged["subjects written anew"] += write.is_acknowledged
