"""Tells a region's producers which key-spaces are encrypted."""

import asyncio
from typing import NoReturn

from connectors.encrypted_key_spaces import EncryptedKeySpaces
from connectors.log import Log
from connectors.retries import Retries
from streams.security.io.lease import Lease
from streams.security.residency import Residency


async def tell_producers(log_: Log, residency: Residency, lease: Lease) -> NoReturn:
    """Record the key-spaces again whenever the restrictions change.

    Every node does so. One that records an outdated list hears of the change next, and corrects it.
    """
    key_spaces, changed = EncryptedKeySpaces(log_), asyncio.Event()
    residency.listeners.append(changed.set)
    retries = Retries("encryption.not_recorded")
    while True:
        await lease.renew()
        changed.clear()
        await retries.until_done(lambda: key_spaces.record(residency.clear_text))
        await changed.wait()
