"""Tells wrong settings for a source from a lost source, so that a bad upgrade stops at one node.

Settings are verified once the source has answered to them. Each node stores a fingerprint of its
last verified settings in the target's `dwcp.settings`, so they stay verified after a restart
without the source. Certificates and token files are renewed without an operator, so they may differ
from the stored ones while no broker of the source accepts a connection.
"""

import asyncio
import hashlib
import json
from collections.abc import Callable, Collection
from pathlib import Path
from typing import Any, Final, NamedTuple

import structlog
from aiokafka.conn import collect_hosts

from connectors.kafka.log import KafkaLog
from dwcp.config.access import SecretConfig, sections_of
from dwcp.config.key_stores import ca_paths
from dwcp.config.region import KafkaConfig
from dwcp.inputs.files import read_bytes
from dwcp.node.access import kafka_client
from schemas.errors import DwcpError, LogError, LogUnavailableError
from streams.settings_keys import SettingPrefix
from streams.settings_topic import SettingsView, save_setting

log = structlog.get_logger(__name__)

VERIFIED: Final = SettingPrefix.SOURCE_VERIFIED
RETRY_S: Final = 3.0
REFRESH_S: Final = 60.0
ANSWER_S: Final = 30.0
CONNECT_S: Final = 3.0
TOPICS_TRIED: Final = 100
_NOT_FOR_ACCESS: Final = ("client_id", "rack", "compression")


class Fingerprint(NamedTuple):
    """Of the address and login, and of the files that get renewed."""

    settings: str
    files: str


def fingerprint(kafka: KafkaConfig, salt: str) -> Fingerprint:
    """Hash contents, not paths; and no defaults, which releases add. Raises ConfigError."""
    addresses = sorted(address.strip() for address in (kafka.bootstrap or "").split(","))
    settings: dict[str, Any] = {"bootstrap": addresses}
    files: dict[str, Any] = {}
    for prefix, section in sections_of(kafka.client):
        if isinstance(section, SecretConfig):
            if section.is_given:
                is_renewed = prefix.endswith(("token.", "pem."))
                exact = section.spellings(prefix.rstrip("."))[0]
                (files if is_renewed else settings)[prefix] = exact
            continue
        for name in section.model_dump(exclude_defaults=True):
            key, value = prefix + name, getattr(section, name)
            if name == "ca_files":
                files[key] = [read_bytes(key, path).hex() for path in ca_paths(value)]
            elif isinstance(value, Path):
                files[key] = read_bytes(key, value).hex()
            elif isinstance(value, str | bool | dict) and key not in _NOT_FOR_ACCESS:
                settings[key] = value
    return Fingerprint(_slow_hash(settings, salt), _slow_hash(files, salt))


def _slow_hash(content: dict[str, Any], salt: str) -> str:
    """Slow and short, because it covers passwords and others may read `dwcp.settings`."""
    text = json.dumps(content, sort_keys=True).encode()
    return hashlib.pbkdf2_hmac("sha256", text, salt.encode(), 50_000, dklen=4).hex()


class SourceCheck:
    """Verifies one node's settings for one source.

    Args:
        selected: Returns those of the source's topics that the node would mirror.

    Attributes:
        is_verified: It never becomes false again: a lost source needs the node most.
        trouble: The error of the last failed check.
        client: aiokafka's settings for the source.
    """

    def __init__(
        self,
        source: str,
        node: str,
        kafka: KafkaConfig,
        target: SettingsView,
        selected: Callable[[list[str]], Collection[str]],
    ) -> None:
        self.is_verified = False
        self._source = source
        self._node = node
        self._kafka = kafka
        self.client = kafka_client(kafka, f"mirror.sources.{source}")
        self._target = target
        self._selected = selected
        self._saved: Fingerprint | None = None
        self.trouble = ""

    async def run(self) -> None:
        """Check until cancelled, because files may be renewed."""
        while True:
            await self.check(ANSWER_S)
            await asyncio.sleep(REFRESH_S if self.is_verified else RETRY_S)

    async def check(self, timeout_s: float) -> None:
        """Try once, and log what stands in the way. Stops early if stored settings verify ours."""
        try:
            async with asyncio.timeout(timeout_s):
                await self._check()
        except (DwcpError, TimeoutError) as error:
            text = str(error) or f"no answer within {timeout_s:g} s"
            if not self.is_verified and text != self.trouble:
                log.warning("mirror.source_unverified", source=self._source, error=text)
            self.trouble = text

    async def _check(self) -> None:
        salt = f"{await self._target.log.cluster_id()}/{self._source}"
        ours = await asyncio.to_thread(fingerprint, self._kafka, salt)
        if ours == self._saved:
            return
        prefix = f"{VERIFIED}{self._source}/"
        by_node: dict[str, Any] = {}
        await self._target.read(prefix, by_node.__setitem__)
        stored = [entry for entry in by_node.values() if isinstance(entry, dict)]
        files = [entry.get("files") for entry in stored if entry.get("settings") == ours.settings]
        if not self.is_verified and files and (ours.files in files or await self._is_down()):
            self.is_verified = True
            return
        has_topics = await self._can_read_topics()
        if not has_topics and any(entry.get("has_topics") for entry in stored):
            raise LogUnavailableError(
                "unlike before, none of the selected topics can be read: check the source's "
                "address and the login's permissions"
            )
        entry = ours._asdict() | {"has_topics": has_topics}
        if entry != by_node.get(self._node):
            await save_setting(self._target.log, prefix + self._node, entry)
        self.is_verified, self._saved = True, ours if has_topics else None

    async def _can_read_topics(self) -> bool:
        """Use new connections: the mirror's own may have logged in with earlier files."""
        async with KafkaLog(self.client) as source:
            names = sorted(self._selected(await source.list_topics()))[:TOPICS_TRIED]
            offsets = await source.partition_offsets([(name, 0) for name in names])
            for (name, _), bounds in offsets.items():
                if not isinstance(bounds, LogError) and await source.may_read(name):
                    return True
        return False

    async def _is_down(self) -> bool:
        hosts = collect_hosts(self._kafka.bootstrap)
        return not any(await asyncio.gather(*(_accepts(host, port) for host, port, _ in hosts)))


async def _accepts(host: str, port: int) -> bool:
    try:
        _, writer = await asyncio.wait_for(asyncio.open_connection(host, port), CONNECT_S)
    except OSError:
        return False
    writer.close()
    return True
