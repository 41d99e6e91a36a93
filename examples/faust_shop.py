"""A Faust app on DWCP: counts orders across regions, and keeps tables of state and of a log.

    export BROKER=kafka://127.0.0.1:19092  # the first region of `dwcp up`
    faust -A faust_shop worker -l info --web-port 6070

Run it in this folder, against the Kafka of one region. It reads `dwcp.merged`, the topic `orders`
and the service log `prices`. Faust's monitor is then at /, and the tables are at /table/.
"""

import os
from collections.abc import Iterator

import faust

from dwcp.faust import App, Change, MergedEntity

app = App(
    "shop",
    broker=os.environ.get("BROKER", "kafka://127.0.0.1:9092"),
    web_stats_enabled=True,  # the monitor's pages
    topic_disable_leader=True,
    broker_session_timeout=10,  # a killed worker holds its partitions for this long
)


class Order(faust.Record):
    """An event of the shop's own."""

    product: str
    quantity: int


products = app.entity_table("products")
prices = app.Table("prices", key_type=str, partitions=1)  # as a service log's topic has


@app.exactly_once(app.topic("orders", value_type=Order))
def count_sales(order: Order) -> Iterator[Change]:
    """Add to a counter that all regions share."""
    yield Change(f"product-{order.product}", type="product", add={"/sold": order.quantity})


@app.agent(app.merged_topic())
async def follow_products(entities: faust.StreamT[MergedEntity]) -> None:
    """Keep the products as this region has merged them."""
    async for entity in entities:
        if entity.document is None:
            products.pop(entity.entity_id, None)
        elif entity.entity_type == "product":
            products[entity.entity_id] = entity


@app.agent(app.service_log_topic("prices", origin=os.environ.get("PRICES_ORIGIN", "")))
async def follow_prices(records: faust.StreamT[bytes]) -> None:
    """Keep the entries of a service log by index."""
    async for accepted in app.accepted(records):
        for index in accepted.dropped:
            prices.pop(str(index), None)
        for entry in accepted.entries:
            prices[str(entry.index)] = entry.data.decode()
