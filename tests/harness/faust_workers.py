"""Workers of `faust_shop` as processes, started as the manual says. All calls block."""

import contextlib
import itertools
import json
import os
import shutil
import subprocess
import sys
import threading
import urllib.error
import urllib.request
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from urllib.parse import quote

from confluent_kafka import Producer
from confluent_kafka.admin import OffsetSpec

from connectors.embedded.host import free_port
from tests.harness.kafka import unique_topic
from tests.harness.polling import eventually
from tests.harness.servers import call
from tests.harness.stock import TIMEOUT_S, StockKafka
from tests.harness.waiting import pause_s


def http(url, body=None):
    """GET, or POST a body; return the answer's text."""
    data = body and json.dumps(body, ensure_ascii=False).encode()
    request = urllib.request.Request(url, data, {"Content-Type": "application/json"})  # noqa: S310
    with urllib.request.urlopen(request, timeout=TIMEOUT_S) as answer:  # noqa: S310
        return answer.read()


def documents(region, prefix=""):
    lines = map(json.loads, http(f"{region.url}/state?prefix={prefix}").splitlines())
    return {line["entity"]: line["document"] for line in lines}


def lag(kafka, group, topic):
    ends = kafka.offsets(topic, OffsetSpec.latest())
    return sum(ends) - sum(commit.offset for commit in kafka.committed(group, topic).values())


class Shop(contextlib.AbstractContextManager):
    """One app; `name` is its group, its topic of orders, and the prefix of its entities."""

    def __init__(self, region, folder):
        self.region, self.name = region, unique_topic("shop")
        self.kafka = StockKafka(region.broker.bootstrap)
        self.workers = {}  # by web port
        self._folder = folder
        shutil.copy(Path(__file__).with_name("faust_shop.py"), folder)
        self.kafka.create(self.name, 4)

    def __exit__(self, *_):
        while self.workers:
            self.kill()

    def join(self):
        port = free_port()
        web = ("--web-port", str(port))
        with self._log(port).open("w") as log:
            self.workers[port] = subprocess.Popen(
                [sys.executable, "-m", "faust", "-A", "faust_shop", "worker", "-l", "info", *web],
                cwd=self._folder,
                env=os.environ
                | {"SHOP_NAME": self.name, "SHOP_BROKER": self.region.broker.bootstrap},
                stdout=log,
                stderr=log,
            )
        self.until(lambda: "Setting newly assigned" in self._log(port).read_text(), "the join")

    def stop(self, index=-1):
        port = [*self.workers][index]
        self.workers[port].terminate()
        assert self.workers[port].wait(TIMEOUT_S) == 0, self._log(port).read_text()[-5_000:]
        del self.workers[port]

    def kill(self, index=-1):
        worker = self.workers.pop([*self.workers][index])
        worker.kill()
        worker.wait()

    def check_alive(self):
        for port, worker in self.workers.items():
            log = self._log(port).read_text()
            assert (worker.poll(), "Crashed reason" in log) == (None, False), log[-5_000:]

    def until(self, probe, what):
        eventually(lambda: self.check_alive() or probe(), what)

    def until_table(self, expected):
        """Wait for documents by entity id, None for a missing one, and for the commits."""
        for entity_id, document in expected.items():
            self.until(lambda: self._row(entity_id) == document, f"the row {entity_id!r}")  # noqa: B023 - called at once
        self.until(lambda: not lag(self.kafka, self.name, "dwcp.merged"), "no lag in merged state")

    def count_through(self, steps):
        """Order while the workers change, and then check the result; return the count of orders.

        Args:
            steps: Each has a function that changes the workers, and seconds to pause after it.
        """
        is_done = threading.Event()
        with ThreadPoolExecutor() as pool:
            ordering = pool.submit(self._order, is_done)
            try:
                for change, seconds in steps:
                    change()
                    call(pause_s(seconds))
                    self.check_alive()
            finally:
                is_done.set()
        orders = ordering.result()
        by_entity = {f"{self.name}-{n}": [o for o in orders if o % 5 == n] for n in range(5)}
        expected = {name: {"count": len(own), "sum": sum(own)} for name, own in by_entity.items()}
        self.until(lambda: not lag(self.kafka, self.name, self.name), "no lag in the orders")
        self.until_table(expected)
        assert documents(self.region, self.name) == expected
        return len(orders)

    def _order(self, is_done):
        """Write transactions, abort every fourth, and return the committed orders."""
        producer = Producer(
            self.kafka.config | {"transactional.id": self.name, "transaction.timeout.ms": 300_000}
        )
        producer.init_transactions(TIMEOUT_S)
        committed, numbers = [], itertools.count()
        while not is_done.wait(0.1):
            number = next(numbers)
            orders = range(20 * number, 20 * number + 20)
            producer.begin_transaction()
            for order in orders:
                producer.produce(self.name, b"%d" % order, partition=order % 4)
            producer.flush(TIMEOUT_S)
            if number % 4 == 3:
                producer.abort_transaction(TIMEOUT_S)
            else:
                producer.commit_transaction(TIMEOUT_S)
                committed += orders
        return committed

    def _row(self, entity_id):
        url = f"http://127.0.0.1:{min(self.workers)}/table/entities/{quote(entity_id, safe='')}/"
        try:
            return json.loads(http(url))["document"]
        except urllib.error.HTTPError as error:
            with error:
                return None if error.code == 404 else error
        except OSError as error:
            return error

    def _log(self, port):
        return self._folder / f"worker-{port}.log"
