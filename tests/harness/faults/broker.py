"""A broker behind the fault proxy: clients that come by the proxy meet its faults."""

from connectors.batches.record_batch import split_batches
from connectors.embedded.host import LOOPBACK, free_port
from connectors.embedded.settings import DATA_NAME, front
from connectors.kernel.layout import CONTROL
from tests.harness.faults.kafka_proxy import KafkaProxy
from tests.harness.kafka_versions import LOSES_MARKERS
from tests.harness.regions import new_broker, pinned_link


class FrontedBroker:
    """For `running`, or as a region's broker. Each start advertises a new `proxy`.

    Attributes:
        bootstrap: The proxy's address: for whoever is tested.
        lasting_bootstrap: Leads on to the proxy, and stays the same over restarts.
        direct_bootstrap: Passes the proxy by: for whoever checks.
    """

    def __init__(self, folder, settings=None, *, version=None):
        self._version = version
        self.folder, self._settings, self._port = folder, settings or {}, free_port()
        self._direct_port = free_port()
        self.direct_bootstrap = f"{LOOPBACK}:{self._direct_port}"
        self.lasting_bootstrap = f"{LOOPBACK}:{self._port}"
        self.proxy = self.broker = None

    async def start(self):
        self.proxy = pinned_link(KafkaProxy(self._port))
        port = await self.proxy.start()
        self.bootstrap = f"{LOOPBACK}:{port}"
        settings = front(self._port, port) | self._settings
        self.broker = new_broker(
            self.folder, settings, port=self._direct_port, version=self._version
        )
        await self.broker.start()

    async def stop(self):
        for server in filter(None, (self.proxy, self.broker)):
            await server.stop()

    def segment(self, topic):
        return max((self.folder / DATA_NAME / f"{topic}-0").glob("*.log"))

    def lose_last_batch(self, topic):
        """Leave a stopped broker with the log of a replica that was one batch behind."""
        self._keep(topic, self._batches(topic)[:-1])

    def lose_last_marker(self, topic):
        """Leave a stopped broker without a topic's last marker."""
        batches = self._batches(topic)
        last = max(
            index for index, (header, _) in enumerate(batches) if header.attributes & CONTROL
        )
        self._keep(topic, batches[:last] + batches[last + 1 :])

    def _batches(self, topic):
        return [*split_batches(self.segment(topic).read_bytes())]

    def _keep(self, topic, batches):
        segment = self.segment(topic)
        segment.write_bytes(b"".join(batch for _, batch in batches))
        for derived in (*segment.parent.glob("*index"), *segment.parent.glob("*.snapshot")):
            derived.unlink()


class DamagedKafka(FrontedBroker):
    """A region's broker that its nodes find again after a restart."""

    def __init__(self, region):
        super().__init__(region.folder / "kafka", version=LOSES_MARKERS)
        config = region._config
        region._config = lambda: config() | {"kafka": {"bootstrap": self.lasting_bootstrap}}
