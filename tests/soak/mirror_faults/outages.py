"""Lets concurrent scenarios share the loss of a region, which none of them can have alone."""

import contextlib
import threading

BATCH = 10  # an outage holds everybody up for about a minute


class Outages:
    """An outage begins once `BATCH` scenarios wait for one, or all that are running.

    The others finish their step first, and are held until it is over. A fixed case is one step.
    """

    def __init__(self, begin, end):
        self._begin, self._end = begin, end
        self._changed = threading.Condition()
        self._running = 0
        self._held = 0
        self._waiting = 0
        self._inside = 0
        self._number = 0
        self._error = None

    def run(self, scenario):
        with self._changed:
            self._changed.wait_for(self._may_step)
            self._running += 1
        try:
            return scenario()
        finally:
            with self._changed:
                self._running -= 1
                self._changed.notify_all()

    def between_steps(self):
        with self._changed:
            self._held += 1
            self._changed.notify_all()
            self._changed.wait_for(self._may_step)
            self._held -= 1

    @contextlib.contextmanager
    def shared(self):
        """Run the block during an outage, and return after it. Yields true to one who shares it."""
        with self._changed:
            number = self._number
            self._waiting += 1
            self._changed.notify_all()
            self._changed.wait_for(lambda: self._number > number or self._is_due())
            if is_first := self._number == number:
                self._number += 1
                self._inside, self._waiting = self._waiting, 0
                self._switch(self._begin)
        try:
            self._raise_error()
            yield is_first
        finally:
            with self._changed:
                self._inside -= 1
                if not self._inside:
                    self._switch(self._end)
                self._changed.wait_for(lambda: not self._inside)
        self._raise_error()

    def _may_step(self):
        return not self._inside and self._waiting < BATCH

    def _is_due(self):
        return self._waiting + self._held == self._running and not (self._held and self._may_step())

    def _switch(self, change):
        """Runs with the lock held, so that nobody goes on meanwhile."""
        try:
            change()
        except Exception as error:  # noqa: BLE001 - raised in each scenario that shares the outage
            self._error = error
        self._changed.notify_all()

    def _raise_error(self):
        if self._error:
            raise AssertionError(f"nodes did not stop or start: {self._error}") from self._error
