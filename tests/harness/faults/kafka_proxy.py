"""The layer of the fault proxy that delays, drops and cuts single requests of Kafka's.

It can also imitate other clusters. The broker has to advertise the proxy's port. Any thread may
inject a `Fault`.
"""

import asyncio
import contextlib
import enum
from dataclasses import dataclass

from connectors.embedded.host import LOOPBACK, free_port
from tests.harness.faults.api_versions import QUERY, Api, Behaviour, announced, announcement, shared
from tests.harness.faults.proxy import FaultyLink
from tests.harness.faults.relays import serving
from tests.harness.waiting import pause_s, until

FIRST_FLEXIBLE_PRODUCE = 9


class Action(enum.Enum):
    DELAY = "forward the request after `delay_s`"
    DROP = "never forward the request, and leave the client waiting"
    CUT = "close the connection instead of forwarding the request"
    CUT_RESPONSE = "forward the request, and close the connection instead of answering"
    HOLD = "close the connection, and keep the request"
    RELEASE = "deliver the kept requests before this one"


@dataclass(eq=False)
class Fault:
    """Applies to `times` matching requests, after `skip` of them have passed.

    A request matches if it contains `text`, such as a topic or a client id. An EndTxn also matches
    by the topics of its transaction. With `topic`, a Produce must also address that very one.
    A request that `is_stalled` waits only until the fault ends, if that is before `delay_s`.
    """

    api: Api
    action: Action
    text: str = ""
    skip: int = 0
    times: float = 1
    delay_s: float = 0.0
    topic: str = ""
    is_stalled: bool = False
    hits: int = 0

    def strikes(self, api, content):
        if api != self.api or self.text.encode() not in content or self.hits >= self.times:
            return False
        if self.topic and _topic_field(self.topic, content) not in content:
            return False
        self.skip -= 1
        self.hits += self.skip < 0
        return self.skip < 0


class KafkaProxy(FaultyLink):
    """A faulty link whose far end reads whole requests, and passes them on to the broker."""

    def __init__(self, broker_port):
        port = free_port()
        super().__init__(LOOPBACK, port)
        self.accepted_count = self.oversized_count = 0
        self._behaviour = Behaviour()
        self._far_end = f"{LOOPBACK}:{port}"
        self._broker_port = broker_port
        self._faults = []
        self._held = []
        self._profile = None
        self._beyond_profile = set()
        self._transactions = {}  # the last AddPartitionsToTxn of each transactional id
        self._serving = contextlib.AsyncExitStack()

    async def start(self):
        await self._serving.enter_async_context(serving(self._serve, self._far_end))
        return await super().start()

    async def stop(self):
        await super().stop()
        await self._serving.aclose()

    @contextlib.contextmanager
    def fault(self, *args, **fields):
        """Inject a `Fault` during the block."""
        self._faults.append(fault := Fault(*args, **fields))
        try:
            yield fault
        finally:
            self._faults.remove(fault)

    @contextlib.contextmanager
    def capped(self, profile):
        """Announce only a profile of `api_versions` during the block, and fail on other requests.

        Clients ask for versions when they connect: start them inside the block.
        """
        self._profile, self._beyond_profile = profile, set()
        try:
            yield
        finally:
            self._profile = None
            assert not self._beyond_profile, f"not announced: {sorted(self._beyond_profile)}"

    @contextlib.contextmanager
    def behaving(self, behaviour):
        """Imitate a `Behaviour` during the block."""
        self._behaviour = behaviour
        try:
            yield
        finally:
            self._behaviour = Behaviour()

    async def _serve(self, reader, writer):
        """Handle one request at a time, as a broker does."""
        self.accepted_count += 1
        with contextlib.suppress(OSError, asyncio.IncompleteReadError):
            async with self._upstream() as exchange:
                while True:
                    request = await _read_frame(reader)
                    if not self._is_announced(request):
                        return  # as a broker does
                    if len(request) > self._behaviour.request_bytes_max:
                        self.oversized_count += 1
                        return
                    request = self._behaviour.as_stored(request)
                    fault = self._fault_for(request)
                    if fault and not await self._apply(fault, request, reader):
                        return
                    if (profile := self._profile) and _api(request) == Api.API_VERSIONS:
                        profile = shared(profile, announced(await exchange(QUERY)))
                        response = announcement(profile, request)
                    else:
                        response = await exchange(request)
                    if fault and fault.action is Action.CUT_RESPONSE:
                        return
                    writer.write(response)
                    await writer.drain()

    def _is_announced(self, request):
        api, version = _api(request), int.from_bytes(request[6:8])
        if (profile := self._profile) is None or api == Api.API_VERSIONS:  # asked before any answer
            return True
        oldest, newest = profile.get(api, (0, -1))
        if not (is_announced := oldest <= version <= newest):
            name = next((known.name for known in Api if known == api), f"API {api}")
            self._beyond_profile.add(f"{name} v{version}")
        return is_announced

    async def _apply(self, fault, request, client):
        """Return whether to forward the request."""
        if fault.is_stalled:
            with contextlib.suppress(TimeoutError):
                await until(lambda: fault not in self._faults, fault.delay_s, "the fault's end")
        else:
            await pause_s(fault.delay_s)
        if fault.action is Action.DROP:
            await client.read()  # until it gives up
        elif fault.action is Action.HOLD:
            self._held.append(request)
        elif fault.action is Action.RELEASE:
            async with self._upstream() as exchange:
                while self._held:
                    await exchange(self._held.pop(0))
        return fault.action not in (Action.DROP, Action.HOLD, Action.CUT)

    def _fault_for(self, request):
        api, content = _api(request), request
        if api == Api.ADD_PARTITIONS_TO_TXN:
            self._transactions[_transactional_id(request)] = request
        elif api == Api.END_TXN:
            content += self._transactions.get(_transactional_id(request), b"")
        return next((fault for fault in [*self._faults] if fault.strikes(api, content)), None)

    @contextlib.asynccontextmanager
    async def _upstream(self):
        reader, writer = await asyncio.open_connection(LOOPBACK, self._broker_port)

        async def exchange(request):
            writer.write(request)
            return await _read_frame(reader)

        with contextlib.closing(writer):
            yield exchange


async def _read_frame(reader):
    size = await reader.readexactly(4)
    return size + await reader.readexactly(int.from_bytes(size))


def _api(request):
    return int.from_bytes(request[4:6])


def _topic_field(topic, request):
    """Return a name with its length, which tells it from longer names and from records' text."""
    is_flexible = int.from_bytes(request[6:8]) >= FIRST_FLEXIBLE_PRODUCE
    return (bytes([len(topic) + 1]) if is_flexible else len(topic).to_bytes(2)) + topic.encode()


def _transactional_id(request):
    """Return the string after the client id, in a request of version 2 or lower."""
    at = 14 + int.from_bytes(request[12:14])
    return request[at + 2 : at + 2 + int.from_bytes(request[at : at + 2])]
