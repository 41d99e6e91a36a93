"""The calls that write an entity, for `Client` and `FakeClient`."""

import abc
import math
import re
from collections.abc import Iterable, Mapping, Sequence
from datetime import datetime
from typing import Any, TypedDict, Unpack

from ._values import Document, invalid


class WriteOptions(TypedDict, total=False):
    """The keyword arguments that the writes of one entity take.

    A condition that does not hold raises `DwcpError` with the reason `PreconditionFailed`. It
    guards only against the HTTP writers of the same region.

    Attributes:
        ttl_s: Gives the entity a lifetime in seconds, which every later write renews; `math.inf`
            removes it.
        if_absent: Write only if the entity does not exist, was deleted, or has expired.
        if_match: Write only if the entity still has this `etag` or `content_etag`; with `"*"`, if
            it exists.
        idempotency_key: Replaces the automatic one. With it you may repeat the call yourself, in
            the same region and within ten minutes.
        event_time: When the event happened, with its time zone; a text is in RFC 3339. The later
            event wins, whatever the order of sending. It orders only puts, deletes, and the
            `fields` and `remove` of a patch.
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
        """Create an entity, or replace its document.

        Counters, sets and concurrent fields stay if the document does not mention them. Every
        write returns once the region's Kafka has stored it. Only a read with its token is sure to
        show it.

        Args:
            entity: Its id, of 1 to 1,024 bytes.
            document: A dictionary of JSON values.
            type: Such as `"vm"`, for queries. An empty one keeps the entity's type.
            token: The consistency token of an earlier read or write, in any region. This write
                then wins over what that has seen.
            **options: A lifetime, a condition and others: see `WriteOptions`.

        Returns:
            A consistency token for `get` and `query`, which also covers `token`. It is an
            `UnreviewedToken` if the node could not check the change.

        Raises:
            DwcpError: `InvalidChange`: the message names the argument and the remedy.
                `PreconditionFailed`: a condition does not hold. `RecordTooLarge`.
            TypeError: A value has no JSON form, such as bytes or a `datetime`.
        """
        return await self._write(
            {"entity": entity, "type": type, "document": document}, token, options
        )

    async def delete(
        self, entity: str, *, token: str | None = None, **options: Unpack[WriteOptions]
    ) -> str:
        """Delete an entity. It is no error if there is none.

        Args:
            entity: Its id.
            token: As in `put`.
            **options: As in `put`.

        Returns:
            A consistency token, as `put` does.

        Raises:
            DwcpError: As `put`.
        """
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
            DwcpError: As `put`. `Conflict`: the change does not fit the document, as when an
                array lacks the element. `EntityDeleted`: put the entity first.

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
        """Add to counters. What several regions add at the same time is all counted.

        A missing field or entity counts as 0. A counter may fall below 0.

        Args:
            entity: Its id.
            amounts: Numbers by JSON Pointer, such as `{"/sold": 2, "/left": -2}`.
            token: As in `put`.
            **options: As in `put`.

        Returns:
            A consistency token, as `put` does.

        Raises:
            DwcpError: As `patch`.
        """
        return await self._write({"entity": entity, "add": dict(amounts)}, token, options)

    async def insert(
        self,
        entity: str,
        members: Mapping[str, Iterable[Any]],
        *,
        token: str | None = None,
        **options: Unpack[WriteOptions],
    ) -> str:
        """Insert members into sets. An insert wins over a discard at the same time.

        A set reads as a list, in the order of its members' JSON texts.

        Args:
            entity: Its id.
            members: Lists of JSON values by JSON Pointer, such as `{"/tags": ["ssd"]}`.
            token: As in `put`.
            **options: As in `put`.

        Returns:
            A consistency token, as `put` does.

        Raises:
            DwcpError: As `patch`.
            TypeError: A text stands in place of a list.
        """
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
        """Remove members from sets. It is no error if one is missing.

        Args:
            entity: Its id.
            members: As in `insert`.
            token: With that of a read, only what the read has shown is removed.
            **options: As in `put`.

        Returns:
            A consistency token, as `put` does.

        Raises:
            DwcpError: As `patch`.
            TypeError: As `insert`.
        """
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
        """Set fields that keep every value written at the same time. Each reads as a list.

        Args:
            entity: Its id.
            fields: Values by JSON Pointer, such as `{"/host": "h3"}`.
            token: With that of a read, only values that the read has shown are replaced.
            **options: As in `put`.

        Returns:
            A consistency token, as `put` does.

        Raises:
            DwcpError: As `patch`.
        """
        return await self._write({"entity": entity, "concurrent": dict(fields)}, token, options)

    async def renew(self, entity: str, ttl_s: float, *, token: str | None = None) -> str:
        """Give an entity a new lifetime, and change nothing else. An expired one comes back.

        Args:
            entity: Its id.
            ttl_s: The lifetime in seconds, from now.
            token: As in `put`.

        Returns:
            A consistency token, as `put` does.

        Raises:
            DwcpError: `Conflict` or `EntityDeleted`: there is no such entity, so put it.
        """
        return await self._write({"entity": entity}, token, {"ttl_s": ttl_s})

    async def write(
        self, changes: Iterable[Mapping[str, Any]], *, idempotency_key: str | None = None
    ) -> str:
        """Write up to 1,000 changes in one request, which is much faster than one call for each.

        All are checked before any is stored. They are not atomic: readers may see some first.

        Args:
            changes: Each as the JSON of `POST /state`, such as `{"entity": "vm", "patch": {...}}`.
                It may have its own `type`, `token`, `ttl_s` and `event_time`.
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
        return await self._post({"changes": [*map(_as_json, changes)]}, _headers(options))

    async def _write(self, change: dict[str, Any], token: str | None, options: WriteOptions) -> str:
        if unknown := options.keys() - WriteOptions.__optional_keys__:
            known = ", ".join(WriteOptions.__annotations__)
            raise TypeError(f"unexpected keyword argument {min(unknown)!r}: known are {known}")
        if token is not None:
            change["token"] = token
        if (ttl_s := options.get("ttl_s")) is not None:
            change["ttl_s"] = None if ttl_s == math.inf else ttl_s
        if (when := options.get("event_time")) is not None:
            change["event_time"] = when
        return await self._post(_as_json(change), _headers(options))

    @abc.abstractmethod
    async def _post(self, body: dict[str, Any], headers: dict[str, str]) -> str:
        """Store a change, or the list in `changes`, and return the token."""


def _as_json(change: Mapping[str, Any]) -> dict[str, Any]:
    if not isinstance(change, Mapping):
        raise invalid("change", change, "give a list of dictionaries")
    if isinstance(when := change.get("event_time"), datetime):
        return {**change, "event_time": when.isoformat()}
    return dict(change)


def _headers(options: WriteOptions) -> dict[str, str]:
    headers = {"If-None-Match": "*"} if options.get("if_absent") else {}
    if "if_match" in options:  # also None or "": the caller relies on a condition
        etag = headers["If-Match"] = options["if_match"]
        if not _is_header(etag):
            raise invalid("if_match", etag, "give the etag from `get`; queries have none")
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
