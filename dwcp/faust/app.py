"""A Faust app that knows DWCP's topics."""

from collections.abc import AsyncIterator, Callable
from typing import Any, Final

import faust
from faust.app.base import cached_property

from connectors.kafka.faust_transport import client_settings
from connectors.kafka.log import KafkaLog
from connectors.log import Append, Log, NewRecord
from connectors.producer import STATE_TOPIC
from connectors.records import records_until
from connectors.regions import visible_partition_count
from dwcp.faust import exact_json
from dwcp.faust.agents import Agent, Sensors
from dwcp.faust.driver import CommittedTransport
from dwcp.faust.models import Change, MergedEntity, MergedSchema
from dwcp.faust.once import Derive, OnceAgent
from dwcp.faust.rebalancing import Assignor, FlowControl
from dwcp.faust.tables import SIZE_LIMIT, AnyKeyPage, EntityTable, widen_changelog
from schemas.errors import ConfigError, InvalidChangeError
from schemas.ids import check_region
from schemas.partitioning import partition_of
from streams.service_logs.io.catalog import topic_of
from streams.service_logs.reader import Accepted, LogReader
from streams.topics import MERGED

_RAW = {"key_serializer": "raw", "value_serializer": "raw"}
REQUEST_BYTES_MAX: Final = 100 << 20  # a broker's default; each topic has its own limit


class App(faust.App):  # type: ignore[misc] # faust is untyped
    """`faust.App` for the Kafka of one region. It reads committed records only.

    Attributes:
        unfinished: By running actor, the messages at which it left its loop; see `agents`.
    """

    def __init__(self, *args: Any, **settings: Any) -> None:
        defaults = {
            "producer_max_request_size": REQUEST_BYTES_MAX,
            "PartitionAssignor": Assignor,
            "Agent": Agent,
        }
        super().__init__(*args, **defaults | settings)
        exact_json.install()
        self.sensors = Sensors(self)
        self.unfinished: dict[Any, list[Any]] = {}
        self.on_rebalance_complete.connect(self._widen_changelogs)
        self._widened: set[str] = set()
        self._kafka_log: Log | None = None
        self._state_partition_count = 0
        self._once_topics: set[str] = set()

    def merged_topic(self) -> Any:
        """Return the topic of merged state: entity ids as keys, a `MergedEntity` as every value."""
        return self.topic(MERGED, schema=MergedSchema())

    def entity_table(
        self, name: str, *, partitions: int | None = None, value_type: Any = MergedEntity
    ) -> Any:
        """Return a table by entity id, with as many partitions as `dwcp.merged`.

        Give `partitions` only for a table that is filled from another topic.
        """
        table = EntityTable(
            self,
            name=name,
            key_type=str,
            value_type=value_type,
            partitions=partitions,
            beacon=self.tables.beacon,
        )
        return self.tables.add(table)

    def service_log_topic(self, name: str, *, origin: str = "") -> Any:
        """Return a service log's topic, for `accepted`; name the origin if it is another region."""
        prefix = f"{check_region('origin', origin)}." if origin else ""
        return self.topic(prefix + topic_of(name), **_RAW)

    async def accepted(self, stream: Any) -> AsyncIterator[Accepted]:
        """Yield what each record of one service log does to it, leaving out the refused ones.

        The rules need the whole log, so the records before the group's offset are read first.
        """
        reader, generation, identity = LogReader(), None, None
        async for event in stream.events():
            message = event.message
            present = self.consumer.identities[message.topic]
            # Faust went back to the committed offset, or the topic was recreated.
            if message.offset < reader.next_offset or identity != present:
                reader, generation, identity = LogReader(), None, present
            if generation != message.generation_id:  # another worker may have read on meanwhile
                generation = message.generation_id
                earlier = {0: reader.next_offset}, {0: message.offset}
                async for _, record in records_until(self._kafka(), message.topic, *earlier):
                    reader.apply(record.value, record.offset)
            if accepted := reader.apply(message.value, message.offset):
                yield accepted

    async def write(self, change: Change) -> None:
        """Store a change. An event that Faust delivers again writes it again: see `exactly_once`.

        Raises:
            InvalidChangeError: Names the field, its value and the remedy.
            LogError: It may or may not be stored.
        """
        append = await self._place(change)
        await self._kafka().append(append.topic, append.partition, append.records)

    def exactly_once(self, source: Any) -> Callable[[Derive], Any]:
        """Make an agent of a function that returns or yields the changes for one event's value.

        The changes of each event are stored once, through kills and rebalances. The function may
        be called again for an event. No other agent of this app may read the topic.
        """
        if not source.topics or self._once_topics.intersection(source.topics):
            remedy = "give topics by name, and each to one function"
            raise ConfigError("topic", source.topics, remedy)
        self._once_topics.update(source.topics)

        def add_agent(derive: Derive) -> Any:
            # Decoded by the agent: Faust would report a bad record ahead of those before it.
            unacknowledged = self.topic(*source.topics, acks=False, **_RAW)
            name = f"{derive.__module__}.{derive.__name__}"
            agent = self.agent(unacknowledged, name=name)(
                OnceAgent(source, derive, self._place, STATE_TOPIC).run
            )
            agent.help = derive.__doc__
            return agent

        return add_agent

    async def on_stop(self) -> None:
        """Close our own connections too."""
        try:
            await super().on_stop()
        finally:
            if self._kafka_log is not None:
                await self._kafka_log.close()

    def on_webserver_init(self, web: Any) -> None:
        """See `faust.App`."""
        if self.conf.web_tables_enabled and AnyKeyPage.view_path not in web.views:  # called twice
            web.add_view(AnyKeyPage)

    @cached_property  # type: ignore[untyped-decorator] # faust is untyped
    def flow_control(self) -> FlowControl:
        """See `faust.App`."""
        return FlowControl(loop=self.loop)

    async def _widen_changelogs(self, *_: Any, **__: Any) -> None:
        """Only those that Faust creates, unless the app has chosen their limit."""
        if MERGED not in self.consumer.identities or not self.conf.topic_allow_declare:
            return
        for name, table in self.tables.items():
            topic = table.changelog_topic
            if topic.internal and SIZE_LIMIT not in topic.config and name not in self._widened:
                await widen_changelog(self._kafka(), topic.get_topic_name())
                self._widened.add(name)

    def _new_transport(self) -> CommittedTransport:
        return CommittedTransport(self.conf.broker_consumer, self)

    def _kafka(self) -> Log:
        if self._kafka_log is None:
            self._kafka_log = KafkaLog(client_settings(self.conf))
        return self._kafka_log

    async def _place(self, change: Change) -> Append:
        if not isinstance(change, Change):
            raise InvalidChangeError("change", change, "give a dwcp.faust.Change")
        value = change.dumps()
        if not self._state_partition_count:
            self._state_partition_count = await visible_partition_count(self._kafka(), STATE_TOPIC)
        partition = partition_of(change.entity, self._state_partition_count)
        return Append(STATE_TOPIC, partition, [NewRecord(change.entity.encode(), value)])
