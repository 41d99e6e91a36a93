"""The calls that write an entity, for `Client` and `FakeClient`."""

import abc
import math
import re
from collections.abc import Iterable, Mapping, Sequence
from datetime import datetime
from typing import Any, TypedDict, Unpack

from ._values import Document, invalid


class WriteOptions(TypedDict, total=False):
    """What every write takes.

    A condition that does not hold raises `PreconditionFailed`. It guards against the other HTTP
    writers of the same region, not against other regions or Kafka producers.

    Attributes:
        ttl_s: Gives the entity a lifetime, which every later write renews; `math.inf` removes it.
            Needs merge rules 2.
        if_absent: Only if the entity does not exist, was deleted, or has expired.
        if_match: Only if the entity still has this `etag`, or `content_etag`.
        idempotency_key: Replaces the automatic key. With it you may repeat the call yourself, in
            the same region and within ten minutes.
        event_time: When the event happened that a put, patch or delete reports, with its time
            zone; a text is in RFC 3339. The later event wins, whatever the order of sending.
    """

    ttl_s: float | None
    if_absent: bool
    if_match: str
    idempotency_key: str
    event_time: datetime | str | None


class UnreviewedToken(str):
    """The token of a write that is durable, but was not checked against its entity.

    It may become a dead letter, for example if the entity was deleted. A `get` with it tells.
    """

    __slots__ = ()


def token_of(answer: Mapping[str, Any]) -> str:
    """Return the token in the answer to a write."""
    return UnreviewedToken(answer["token"]) if answer.get("unreviewed") else str(answer["token"])


class Writes(abc.ABC):
    """Turns each call into the change and the headers of a `POST /state`."""

    async def put(
        self,
        entity: str,
        document: Document,
        *,
        type: str = "",  # noqa: A002 - the field's name
        token: str | None = None,
        **options: Unpack[WriteOptions],
    ) -> str:
        """Write a whole document and return a token for `get`.

        All writes take the token of what was read or written before, in whatever region: they win
        over it, and the token that they return covers it. That may be an `UnreviewedToken`.
        """
        return await self._write(
            {"entity": entity, "type": type, "document": document}, token, options
        )

    async def delete(
        self, entity: str, *, token: str | None = None, **options: Unpack[WriteOptions]
    ) -> str:
        """Delete an entity."""
        return await self._write({"entity": entity, "document": None}, token, options)

    async def patch(  # noqa: PLR0913 - the fields of a change
        self,
        entity: str,
        fields: Mapping[str, Any] | None = None,
        *,
        remove: Sequence[str] = (),
        add: Mapping[str, float] | None = None,
        insert: Mapping[str, Iterable[Any]] | None = None,
        discard: Mapping[str, Iterable[Any]] | None = None,
        concurrent: Mapping[str, Any] | None = None,
        type: str = "",  # noqa: A002 - the field's name
        token: str | None = None,
        **options: Unpack[WriteOptions],
    ) -> str:
        """Write fields of an entity in one change. Readers see all of it or none.

        An entity that was never written is created, and so are missing objects on a field's path.

        Args:
            entity: Its id.
            fields: The values to set, by JSON Pointer, such as `{"/cpu/mhz": 512}`.
            remove: The JSON Pointers of fields to remove.
            add: As in `add`.
            insert: As in `insert`.
            discard: As in `discard`.
            concurrent: As in `concurrent`.
            type: As in `put`.
            token: As in `put`.
            **options: As in `put`.

        Returns:
            A consistency token, as `put` does.

        Raises:
            DwcpError: As `put`. `EntityDeleted`: put the entity first. `Conflict`: the change does
                not fit the document, as when it adds to a text.

        Example:
            await dwcp.patch("vm-17", {"/power": "on"}, add={"/starts": 1})
        """
        operations = {
            "patch": fields,
            "add": add,
            "insert": member_lists(insert or {}),
            "discard": member_lists(discard or {}),
            "concurrent": concurrent,
        }
        change: dict[str, Any] = {"entity": entity, "remove": list(remove)}
        change |= {name: dict(by_path) for name, by_path in operations.items() if by_path}
        if type:
            change["type"] = type
        return await self._write(change, token, options)

    async def add(
        self,
        entity: str,
        amounts: Mapping[str, float],
        *,
        token: str | None = None,
        **options: Unpack[WriteOptions],
    ) -> str:
        """Add to counters. What several regions add at the same time is all counted."""
        return await self._write({"entity": entity, "add": dict(amounts)}, token, options)

    async def insert(
        self,
        entity: str,
        members: Mapping[str, Iterable[Any]],
        *,
        token: str | None = None,
        **options: Unpack[WriteOptions],
    ) -> str:
        """Insert members into sets. An insert wins over a discard at the same time."""
        return await self._write(
            {"entity": entity, "insert": member_lists(members)}, token, options
        )

    async def discard(
        self,
        entity: str,
        members: Mapping[str, Iterable[Any]],
        *,
        token: str | None = None,
        **options: Unpack[WriteOptions],
    ) -> str:
        """Discard members of sets; with the token of a read, only what that read has shown."""
        return await self._write(
            {"entity": entity, "discard": member_lists(members)}, token, options
        )

    async def concurrent(
        self,
        entity: str,
        fields: Mapping[str, Any],
        *,
        token: str | None = None,
        **options: Unpack[WriteOptions],
    ) -> str:
        """Set fields that keep every value written at the same time, as a list.

        With the token of a read, only values which that read has shown are replaced.
        """
        return await self._write({"entity": entity, "concurrent": dict(fields)}, token, options)

    async def renew(self, entity: str, ttl_s: float, *, token: str | None = None) -> str:
        """Give an entity a new lifetime and change nothing else. An expired one returns."""
        return await self._write({"entity": entity}, token, {"ttl_s": ttl_s})

    async def write(
        self, changes: Iterable[Mapping[str, Any]], *, idempotency_key: str | None = None
    ) -> str:
        """Write up to 1,000 changes in one request, which is much faster than one call for each.

        All are checked before any is stored. They are not atomic: readers may see some first.

        Args:
            changes: Each as the JSON of `POST /state`, with its own `token` if it needs one.
            idempotency_key: As in `WriteOptions`.

        Returns:
            A consistency token that covers them all.

        Raises:
            DwcpError: As `patch`. If Kafka fails midway, `details` says which changes are `stored`
                or `maybe_stored`.

        Example:
            await dwcp.write([{"entity": name, "add": {"/sold": 1}} for name in ("tea", "rice")])
        """
        options = WriteOptions()
        if idempotency_key is not None:
            options["idempotency_key"] = idempotency_key
        listed = list(changes)
        for change in listed:
            if not isinstance(change, Mapping):
                raise invalid("change", change, "give a list of dictionaries")
        return await self._post({"changes": [*map(dict, listed)]}, _headers(options))

    async def _write(self, change: dict[str, Any], token: str | None, options: WriteOptions) -> str:
        if unknown := options.keys() - WriteOptions.__optional_keys__:
            known = ", ".join(WriteOptions.__annotations__)
            raise TypeError(f"unexpected keyword argument {min(unknown)!r}: known are {known}")
        if token is not None:
            change["token"] = token
        if (ttl_s := options.get("ttl_s")) is not None:
            change["ttl_s"] = None if ttl_s == math.inf else ttl_s
        if (when := options.get("event_time")) is not None:
            change["event_time"] = when.isoformat() if isinstance(when, datetime) else when
        return await self._post(change, _headers(options))

    @abc.abstractmethod
    async def _post(self, body: dict[str, Any], headers: dict[str, str]) -> str:
        """Store a change, or the list in `changes`, and return the token."""


def _headers(options: WriteOptions) -> dict[str, str]:
    headers = {"If-None-Match": "*"} if options.get("if_absent") else {}
    if "if_match" in options:  # also None or "": the caller relies on a condition
        etag = headers["If-Match"] = options["if_match"]
        if not _is_header(etag):
            raise invalid("if_match", etag, "give the etag of a get from a node of 0.4.0 or later")
        if options.get("if_absent"):
            raise invalid("if_match", etag, "give either if_match or if_absent")
    if "idempotency_key" in options:
        key = headers["Idempotency-Key"] = options["idempotency_key"]
        if not _is_header(key):
            raise invalid("idempotency_key", key, "give 1 to 255 printable ASCII characters")
    return headers


def _is_header(value: object) -> bool:
    return isinstance(value, str) and bool(re.fullmatch(r"[ -~]{1,255}", value))


def member_lists(members: Mapping[str, Iterable[Any]]) -> dict[str, list[Any]]:
    """Return each set's members as a list. Raises `TypeError` for text, which is not a list."""
    for path, given in members.items():
        if isinstance(given, (str, bytes)):
            raise TypeError(f"{path} = {given!r}: give a list of members, such as [{given!r}]")
    return {path: list(found) for path, found in members.items()}
