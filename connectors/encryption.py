"""Encrypts what belongs to a subject by keys of its own, so that destroying them erases it.

A subject is a key-space and a name in it: `patients/17`, which `patients/17/visits/3` belongs to,
too. Its keys stand in the compacted topic `dwcp.keys`, each encrypted by the newest master key; the
mirror copies that topic between regions. `DESTROYED` in place of a key, in any region's topic,
destroys it in all. Ids, paths of fields and times stay readable.

A key's id ends with a tag of the region that has made it. `rewrap` of any release copies other
regions' keys into its own topic, and keeps nothing but their ids and content.

A record that a topic has lost is no erasure, and undoes none. Lost erasures are written again at
once. Lost keys still decrypt, but only `rewrap` stores them again: their erasure may have been lost
before it was read here.

Example:
    async with Encryption(log, master_keys, ["orders"]) as encryption:
        value = await encryption.encrypt("orders/17", b"...")  # for a topic of your own
        encryption.decrypt("orders/17", value)
        async with StateProducer(log, name="shop", encryption=encryption) as states:
            await states.put("orders/17", {"name": "Ann"})
        encryption.open_document(entity_id, document)  # of a record in `dwcp.merged`
"""

import asyncio
import base64
import contextlib
import hashlib
import json
import os
import time
from collections import Counter
from collections.abc import Callable, Collection, Sequence
from dataclasses import dataclass
from functools import partial
from types import TracebackType
from typing import Any, Final, Self

import structlog

from connectors.ciphertext.encrypted_parts import DOCUMENT, open_document, token_of
from connectors.ciphertext.jwe import START, Key, key_id
from connectors.ciphertext.key_topics import KeyTopics
from connectors.follower import Follower, Update
from connectors.log import Log, LogRecord, NewRecord
from connectors.records import records_until
from connectors.regions import REGION_TOPIC, region_of
from connectors.retries import Retries
from schemas.access_errors import KafkaAccessError
from schemas.changes import dump_text
from schemas.errors import DecryptionError, InvalidChangeError, LogError, LogUnavailableError
from schemas.patching import plain_value
from schemas.safe_text import HIDDEN, safe_text

log = structlog.get_logger(__name__)

KEYS_TOPIC: Final = "dwcp.keys"
# No tombstone: Kafka drops those in time, and the copy of a silent region would still have the key.
DESTROYED: Final = b"destroyed"
LOOK_S: Final = 5.0  # between looks for other regions' keys
# Followed by the encrypted subject, in place of a key's id. It reaches keys that the topics have
# lost, whose ids the eraser may not know.
_ERASED_SUBJECT: Final = "subject/"
_LOSS_NOTICED_S: Final = 30.0  # such a record may be read before the loss is noticed
_RANDOM_ID_BYTES: Final = 8
_TAG_CHARS: Final = 8
_ENCRYPTED: Final = f'{{"{DOCUMENT}":"{START}'


@dataclass(slots=True)
class _SubjectKey:
    """A key of one subject; `subject` is a hash, so that no id stands in the topic of keys."""

    key: Key
    subject: str
    created_s: float

    def record(self, master: Key) -> NewRecord:
        """Return it as the topic holds it."""
        secret = base64.b64encode(self.key.secret).decode()
        content = {"subject": self.subject, "secret": secret, "created_s": self.created_s}
        value = master.encrypt(dump_text(content).encode())
        return NewRecord(self.key.kid.encode(), value.encode())


class Encryption:
    """The keys of all subjects; use it as an async context manager.

    Args:
        log_: The region's log.
        master_keys: Returns them, the one to encrypt by first; asked each time, for they change.
        key_spaces: Whose entities are encrypted.
        rotate_s: After how long a subject gets a new key; what was written keeps its own.
        evicted: For a node. Returns the regions whose copies the mirror never writes again; it
            destroys keys there.
    """

    def __init__(
        self,
        log_: Log,
        master_keys: Callable[[], Sequence[Key]],
        key_spaces: Collection[str],
        rotate_s: float = 86_400.0,
        *,
        evicted: Callable[[], Collection[str]] = tuple,
    ) -> None:
        self.evicted = evicted
        self._log = log_
        self._master_keys = master_keys
        self._key_spaces = frozenset(key_spaces)
        self._rotate_s = rotate_s
        self._region = ""  # also for a client that may not read its name
        self._keys: dict[str, _SubjectKey] = {}
        self._by_subject: dict[str, list[_SubjectKey]] = {}  # the newest last
        self._unread: dict[str, str] = {}  # records that need a master key which is not here
        self._needed: dict[str, str] = {}  # the id of that master key, for each of `_unread`
        self._tried_masters: Sequence[Key] = ()
        self._destroyed: dict[str, str] = {}  # subjects by key, where we knew them
        self._own_offsets: dict[str, int] = {}  # of the keys in our own topic: the first of each
        self._made: set[str] = set()  # by this process, until they are read back
        self._stored = KeyTopics()
        self._erased_if_lost: dict[str, float] = {}  # until when, by key
        self._unstored: list[_SubjectKey] = []
        self._storing = asyncio.Lock()
        self._followers: dict[str, Follower] = {}
        self._following: asyncio.Task[None] | None = None

    async def __aenter__(self) -> Self:
        """Learn all keys that there are, and follow new ones."""
        with contextlib.suppress(KafkaAccessError):
            if REGION_TOPIC in await self._log.list_topics():
                self._region = await region_of(self._log)
        for topic in (topics := await self._topics()):
            await self._read_once(topic)
        self._erased_if_lost.clear()  # those erasures may be older than the keys
        self._following = asyncio.create_task(self._follow_all({*topics}))
        return self

    async def __aexit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> None:
        """Follow no more."""
        if self._following is not None:
            self._following.cancel()
            await asyncio.gather(self._following, return_exceptions=True)

    async def encrypt(self, subject: str, data: bytes) -> str:
        """Encrypt bytes; returns a JSON Web Encryption, which any topic can hold.

        Raises:
            LogError: A new key could not be stored.
        """
        text = self._encrypt(subject, data)
        await self.store()
        return text

    def decrypt(self, subject: str, text: str) -> bytes | None:
        """Return what was encrypted for a subject; None: there is no key, or not any more.

        Raises:
            DecryptionError: It was changed, or encrypted for somebody else.
        """
        kid = key_id(text)
        if kid in self._unread:  # the master key may have come meanwhile
            self._learn(kid, self._unread[kid])
        found = self._keys.get(kid)
        if found is None:
            return None
        if found.subject != hashed_subject(subject):
            error = DecryptionError(f"this was not encrypted for {subject}")
            raise error.logged_as(f"{kid} is another subject's key")
        return found.key.decrypt(text)

    def covers(self, entity_id: str) -> bool:
        """Tell whether an entity is in a key-space that is encrypted."""
        return "/" in entity_id and entity_id.partition("/")[0] in self._key_spaces

    def encrypt_content(self, entity_id: str, content: dict[str, Any]) -> dict[str, Any]:
        """Return what a change holds as its log may have it; `store` before it is written.

        What is encrypted already stays as it is: a reader without keys may write it back.

        Raises:
            InvalidChangeError: A counter, set or concurrent value: regions merge those by content.
        """
        if not self.covers(entity_id):
            return content
        subject, content = subject_of(entity_id), dict(content)
        document = content.get("document")
        if document is not None and not _is_encrypted(document):
            text = self._encrypt(subject, document.encode())
            content["document"] = dump_text({DOCUMENT: text})
        if "deltas" in content:
            content["deltas"] = [self._encrypt_delta(subject, one) for one in content["deltas"]]
        return content

    def open_value(self, entity_id: str, value: Any) -> Any:
        """Return a document or field as it was written, or as it is where there is no key."""
        token = token_of(value)
        if not token:
            return value
        try:
            data = self.decrypt(subject_of(entity_id), token)
        except DecryptionError as error:
            entity = f"{entity_id.partition('/')[0]}/{HIDDEN}" if self.covers(entity_id) else HIDDEN
            log.warning("value.unreadable", entity=entity, error=safe_text(error))
            return value
        return value if data is None else json.loads(data)

    def open_document(self, entity_id: str, document: Any) -> Any:
        """Return the parsed document of a record of `dwcp.merged` as a read over HTTP shows it."""
        return open_document(entity_id, document, self.open_value)

    async def store(self) -> None:
        """Wait until all keys that were used so far are durable.

        Raises:
            LogError: They are not.
        """
        async with self._storing:
            keys, self._unstored = self._unstored, []
            if not keys:
                return
            try:
                master = self._master_keys()[0]
                await self._append(KEYS_TOPIC, [one.record(master) for one in keys])
            except BaseException:
                self._unstored += keys
                raise
            for stored in keys:
                self._stored.note_key(KEYS_TOPIC, stored.key.kid)

    async def destroy(self, subject: str) -> tuple[int, int]:
        """Destroy all keys of a subject, in all regions.

        Returns:
            How many there were, and the offset of `dwcp.keys` up to which regions have to hear it.

        Raises:
            LogError: They may still be there.
        """
        try:
            await self._catch_up()
        finally:  # a topic that cannot be read must not save the keys that are known
            count = await self._destroy_known(hashed_subject(subject))
        return count, (await self._log.end_offsets(KEYS_TOPIC))[0]

    async def catch_up(self) -> None:
        """Learn all keys that are stored by now; raises `LogError`."""
        await self._catch_up()
        self.read_again()

    def subject_hashes(self) -> list[str]:
        """Return each `hashed_subject` that has keys."""
        return [name for name, keys in self._by_subject.items() if keys]

    def own_keys(self, subject_hash: str, end: int, end_s: float = 0.0) -> set[str]:
        """Return the ids of a subject's keys that our own topic had before an offset.

        `end_s` is the time of that offset. It finds the keys whose first record has been compacted,
        and those that we have lost and another region has stored again.
        """

        def is_own(kid: str) -> bool:
            has_our_tag = bool(self._region) and _is_made_in(kid, self._region)
            return has_our_tag or kid in self._own_offsets

        return {
            kid
            for one in self._by_subject.get(subject_hash, ())
            if self._is_own_before(kid := one.key.kid, end)
            or (is_own(kid) and one.created_s < end_s)
        }

    def has_original(self, kid: str, region: str) -> bool:
        """Tell whether a region has made a key, and its topic still has it."""
        topic = KEYS_TOPIC if region == self._region else f"{region}.{KEYS_TOPIC}"
        return _is_made_in(kid, region) and kid in self._stored.keys_in(topic)

    def copied_keys(self, subject_hash: str, region: str) -> set[str]:
        """Return the ids of a subject's keys in the copy of a region's topic."""
        copied = self._stored.keys_in(f"{region}.{KEYS_TOPIC}")
        return {one.key.kid for one in self._by_subject.get(subject_hash, ())} & copied

    def destroyed_keys(self, subject: str) -> set[str]:
        """Return the ids of the destroyed keys that are known to have been a subject's."""
        name = hashed_subject(subject)
        return {kid for kid, of in self._destroyed.items() if of == name}

    def subject_of_key(self, kid: str, text: str) -> str | None:
        """Return the `hashed_subject` of a key's record; None if its master key is not here."""
        if known := self._keys.get(kid):
            return known.subject
        try:
            return str(self._unwrapped(text)["subject"])
        except DecryptionError:
            return self._destroyed.get(kid) or None

    def has_unread_own_keys(self, end: int) -> bool:
        """Tell whether `own_keys` may lack some, because their master key is not here."""
        return any(self._is_own_before(kid, end) for kid in self._unread)

    def has_unread_copies(self, region: str) -> bool:
        """Likewise for `copied_keys`."""
        return not self._stored.keys_in(f"{region}.{KEYS_TOPIC}").isdisjoint(self._unread)

    async def destroy_keys(self, kids: Collection[str]) -> None:
        """Destroy keys by their ids, also those that have yet to arrive; raises `LogError`."""
        await self._bury(KEYS_TOPIC, [kid for kid in kids if kid not in self._destroyed])

    async def rewrap(self) -> int:
        """Store all keys under the newest master key, also lost ones and other regions'.

        Returns:
            How many there are.
        """
        await self._catch_up()
        self.read_again()
        master = self._master_keys()[0]
        records = {kid: self._keys[kid].record(master) for kid in sorted(self._keys)}
        count = len(records)
        for kid in self._stored.lost_keys & self._unread.keys():
            records[kid] = NewRecord(kid.encode(), self._unread[kid].encode())
        await self._append(KEYS_TOPIC, [*records.values()])
        for kid in records:
            self._stored.note_key(KEYS_TOPIC, kid)
        await self._bury(KEYS_TOPIC, [*self._stored.lost_erasures])
        return count

    def troubles(self) -> list[str]:
        """Say why keys or erasures may be missed here, or would not outlast a restart."""
        texts = [
            f"{topic} cannot be read, so erasures may be missed: {follower.trouble}"
            for topic, follower in self._followers.items()
            if follower.trouble
        ]
        keys, erasures = len(self._stored.lost_keys), len(self._stored.lost_erasures)
        if keys or erasures:
            texts.append(
                f"{KEYS_TOPIC} or a mirror of it has lost records that are now only in memory "
                f"(keys: {keys:,}, erasures: {erasures:,}): run `dwcp keys rewrap` with this "
                "node's --url before it restarts"
            )
        return texts

    def missing_master_keys(self) -> Counter[str]:
        """Return the ids of the master keys that are not here, and how many keys need each."""
        if (masters := tuple(self._master_keys())) != self._tried_masters:
            self._tried_masters = masters
            self.read_again()
        return Counter(self._needed.values())

    def read_again(self) -> int:
        """Return how many keys need a master key that is not here: nobody knows whose they are."""
        for kid, text in list(self._unread.items()):
            self._learn(kid, text)
        return len(self._unread)

    async def _catch_up(self) -> None:
        for topic in await self._topics():
            if follower := self._followers.get(topic):
                await follower.catch_up()
            else:
                await self._read_once(topic)

    async def _read_once(self, topic: str) -> None:
        start, end = await self._log.start_offsets(topic), await self._log.end_offsets(topic)
        async for _, record in records_until(self._log, topic, start, end):
            self._take(topic, record)
        self._end_reading(topic)

    def _end_reading(self, topic: str) -> None:
        self._stored.end_reading(topic)
        for kid in self._erased_if_lost.keys() & self._stored.lost_keys:
            self._forget(kid)
            self._stored.erase(kid)

    async def _destroy_known(self, name: str) -> int:
        self.read_again()
        await self.store()  # one that is written later would replace its `DESTROYED`
        kids = [one.key.kid for one in self._by_subject.get(name, [])]
        # Those of before once more: a region may have missed it.
        before = [kid for kid, of in self._destroyed.items() if of == name]
        whole_subject = _ERASED_SUBJECT + self._master_keys()[0].encrypt(name.encode())
        await self._bury(KEYS_TOPIC, [*kids, *before, whole_subject])
        return len(kids)

    def _encrypt(self, subject: str, data: bytes) -> str:
        name, now_s = hashed_subject(subject), time.time()
        known = self._by_subject.get(name, [])
        newest = next((one for one in reversed(known) if self._is_usable(one.key.kid)), None)
        if newest is None or now_s - newest.created_s > self._rotate_s:
            kid = os.urandom(_RANDOM_ID_BYTES).hex() + _tag(self._region)
            newest = _SubjectKey(Key(kid, os.urandom(32)), name, now_s)
            self._add(newest)
            self._made.add(newest.key.kid)
            self._unstored.append(newest)
        return newest.key.encrypt(data)

    def _is_usable(self, kid: str) -> bool:
        """Another region's key is not: that region may have yet to carry out an erasure."""
        is_here = kid in self._own_offsets or kid in self._made
        return is_here and _is_made_in(kid, self._region) and kid not in self._stored.lost_keys

    def _is_own_before(self, kid: str, end: int) -> bool:
        if kid in self._stored.lost_keys:  # offsets may have begun anew
            return kid in self._own_offsets or kid in self._made
        return self._own_offsets.get(kid, end) < end

    def _encrypt_delta(self, subject: str, delta: dict[str, Any]) -> dict[str, Any]:
        if delta["operation"] == "remove" or token_of(delta["value"]):
            return delta
        if delta["operation"] != "set":
            text = "this key-space is encrypted, so regions cannot merge it: use put and patch"
            raise InvalidChangeError(delta["path"], delta["operation"], text)
        data = dump_text(plain_value(delta["value"])).encode()
        return {**delta, "value": self._encrypt(subject, data)}

    def _add(self, one: _SubjectKey) -> None:
        self._keys[one.key.kid] = one
        keys = self._by_subject.setdefault(one.subject, [])
        keys.append(one)
        keys.sort(key=lambda it: it.created_s)

    def _forget(self, kid: str) -> None:
        self._unread.pop(kid, None)
        self._needed.pop(kid, None)
        self._own_offsets.pop(kid, None)
        self._made.discard(kid)
        gone = self._keys.pop(kid, None)
        self._destroyed.setdefault(kid, "" if gone is None else gone.subject)
        if gone is not None:
            self._by_subject[gone.subject].remove(gone)

    def _take(self, topic: str, record: LogRecord) -> None:
        """Learn what stands in a topic of keys."""
        kid = (record.key or b"").decode(errors="replace")
        if record.value is None or record.value == DESTROYED:
            if kid.startswith(_ERASED_SUBJECT) and kid not in self._destroyed:
                kids = self._keys_of(kid.removeprefix(_ERASED_SUBJECT))
                self._erased_if_lost |= dict.fromkeys(kids, time.monotonic() + _LOSS_NOTICED_S)
            self._forget(kid)
            self._stored.note_erasure(topic, kid)
            return
        self._stored.note_key(topic, kid)
        if topic == KEYS_TOPIC and kid not in self._destroyed:
            self._own_offsets[kid] = min(record.offset, self._own_offsets.get(kid, record.offset))
            self._made.discard(kid)
        if kid not in self._keys and kid not in self._destroyed:
            self._learn(kid, record.value.decode(errors="replace"))

    def _keys_of(self, encrypted_subject: str) -> set[str]:
        try:
            name = self._master_key(key_id(encrypted_subject)).decrypt(encrypted_subject)
        except DecryptionError:  # its master key was retired
            return set()
        return {one.key.kid for one in self._by_subject.get(name.decode(), [])}

    def _learn(self, kid: str, text: str) -> None:
        try:
            found = self._unwrapped(text)
        except DecryptionError as error:
            if kid not in self._unread:
                log.warning("key.unreadable", kid=kid, error=str(error))
            self._unread[kid] = text
            if master_id := key_id(text):  # else it is no key at all
                self._needed[kid] = master_id
            return
        self._unread.pop(kid, None)
        self._needed.pop(kid, None)
        key = Key(kid, base64.b64decode(found["secret"]))
        self._add(_SubjectKey(key, found["subject"], found["created_s"]))

    def _unwrapped(self, text: str) -> Any:
        return json.loads(self._master_key(key_id(text)).decrypt(text))

    def _master_key(self, kid: str) -> Key:
        for one in self._master_keys():
            if one.kid == kid:
                return one
        raise DecryptionError(f"it needs the master key {kid!r}")

    async def _append(self, topic: str, records: Sequence[NewRecord]) -> None:
        """A truncated partition refuses the producer's next sequence; duplicates do no harm."""
        try:
            await self._log.append(topic, 0, records)
        except (LogUnavailableError, KafkaAccessError):
            raise
        except LogError:
            await self._log.append(topic, 0, records)  # the log has replaced its producer

    async def _bury(self, topic: str, kids: Collection[str]) -> None:
        if kids:
            records = [NewRecord(kid.encode(), DESTROYED) for kid in sorted(kids)]
            await self._append(topic, records)
            for kid in kids:
                self._forget(kid)
                self._stored.note_erasure(topic, kid)

    async def _store_erasures(self) -> None:
        """Write those that were lost, and replace keys that were destroyed in another topic."""
        stored = self._stored
        try:
            await self._bury(KEYS_TOPIC, stored.lost_erasures | stored.erased_keys_in(KEYS_TOPIC))
            for topic in (f"{region}.{KEYS_TOPIC}" for region in self.evicted()):
                await self._bury(topic, stored.erased_keys_in(topic))
        except LogError as error:  # a service may only read; the next look tries again
            log.warning("keys.erasures_not_stored", error=str(error))

    async def _topics(self) -> list[str]:
        """Return our region's topic of keys, and the copies of others'."""
        return [one for one in await self._log.list_topics() if one.endswith(KEYS_TOPIC)]

    async def _follow_all(self, topics: set[str]) -> None:
        """Taking a record twice does no harm, so a topic is read again after any error."""
        tasks: dict[str, asyncio.Task[None]] = {}

        def follow(topics: set[str]) -> None:
            for topic in sorted(topics - tasks.keys()):
                follower = self._followers[topic] = Follower(self._log, topic, on=Exception)
                tasks[topic] = group.create_task(follower.run(partial(self._on_update, topic)))

        async def look() -> None:
            topics = {*await self._topics()}
            follow(topics)
            for deleted in tasks.keys() - topics:
                self._stored.begin_reading(deleted)
                self._end_reading(deleted)
                tasks.pop(deleted).cancel()
                del self._followers[deleted]
            now_s = time.monotonic()
            self._erased_if_lost = {k: s for k, s in self._erased_if_lost.items() if s > now_s}
            if KEYS_TOPIC in topics:
                await self._store_erasures()

        async with asyncio.TaskGroup() as group:
            follow(topics)
            await Retries("keys.unknown", on=Exception).repeat(look, LOOK_S, waits_first=True)

    async def _on_update(self, topic: str, update: Update) -> None:
        if update.is_first:
            self._stored.begin_reading(topic)
        for record in update.records:
            self._take(topic, record)
        if update.is_caught_up:
            self._end_reading(topic)
            await self._store_erasures()


def subject_of(entity_id: str) -> str:
    """Return whom an entity belongs to: its key-space and the next part of its id."""
    return "/".join(entity_id.split("/", 2)[:2])


def hashed_subject(subject: str) -> str:
    """Return a subject as its keys name it."""
    return hashlib.sha256(subject.encode()).hexdigest()[:32]


def _tag(region: str) -> str:
    return hashlib.sha256(region.encode()).hexdigest()[:_TAG_CHARS] if region else ""


def _is_made_in(kid: str, region: str) -> bool:
    return kid[2 * _RANDOM_ID_BYTES :] == _tag(region)


def _is_encrypted(document: str) -> bool:
    """Tell whether a document is an encrypted one, and nothing beside it."""
    return document.startswith(_ENCRYPTED) and bool(token_of(json.loads(document)))
