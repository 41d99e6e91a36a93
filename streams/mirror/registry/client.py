"""A region's Schema Registry: Confluent's, or one that speaks its REST API."""

import base64
import contextlib
import enum
import json
import re
import ssl
from collections import deque
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from functools import cached_property
from http import HTTPStatus
from typing import Any, Final, NamedTuple, Protocol
from urllib.parse import quote, unquote
from uuid import UUID

import aiohttp
from yarl import URL

from connectors.kafka.auth.credentials import Password
from schemas.addresses import registry_addresses
from schemas.errors import SchemaRegistryError
from schemas.framing import IdKind, SchemaName
from schemas.protobuf_schemas import ProtoFile, files_in, joined
from schemas.writer_schemas import Format, WriterSchema

TIMEOUT_S: Final = 5.0
TEXT_MAX: Final = 200  # of an error: it may quote whole schemas
_UNKNOWN_SUBJECT: Final = 40401
_UNKNOWN_ID: Final = 40403
_ID_MAX: Final = (1 << 31) - 1
_LONG_ID_MAX: Final = (1 << 63) - 1
_NOT_FOUND: Final = 404
_REFERENCES_MAX: Final = 200
_VERSIONS_MAX: Final = 50
_APICURIO: Final = re.compile(r"/apis/ccompat/v\d+$")
_READ_ONLY: Final = 42205
_INCOMPATIBLE: Final = 409
_WRITTEN: Final = ("schema", "schemaType", "metadata", "ruleSet")  # all but the first are optional
_DEFAULT_CONTEXT: Final = "."
_VERSION_PROPERTY: Final = "confluent:version"
_UNUSABLE: Final = WriterSchema("", Format.OTHER)


class _Api(enum.Enum):
    """Whom a question is for, and how its answer is read."""

    CONFLUENT = enum.auto()
    APICURIO = enum.auto()
    APICURIO_TEXT = enum.auto()


class _AddressError(SchemaRegistryError):
    """Another address of the registry may do better."""


class _DeniedError(SchemaRegistryError):
    """Our account may not do it, or the registry is read-only."""

    @property
    def reason(self) -> str:
        """Status has one cause for all trouble with a registry."""
        return SchemaRegistryError().reason


class BasicLogin(NamedTuple):
    """Who we are at a registry that asks for basic authentication."""

    username: str
    password: Password

    def header(self, spelling: str) -> dict[str, str]:
        """Return the header for one spelling of the password."""
        login = base64.b64encode(f"{self.username}:{spelling}".encode("latin-1"))
        return {"Authorization": f"Basic {login.decode()}"}


class BearerTokens(Protocol):
    """Where a registry's tokens come from."""

    async def token(self) -> str:
        """Return a valid one; raises `SchemaRegistryError`."""

    def forget(self, token: str) -> None:
        """Take note that the registry refused one."""


@dataclass(frozen=True)
class Registry:
    """How to reach it. Questions are rare, so every one opens a connection of its own.

    All coroutines raise `SchemaRegistryError`.

    Attributes:
        url: What stands before `/subjects`; it may end in `/contexts/NAME`. Of several, with
            commas between them, one is used until it fails.
        auth: Name and password, if it asks.
        context: Returns how to encrypt now; None: as the system does.
        tokens: If it asks for bearer tokens.
        headers: Sent with every request.
    """

    url: str
    auth: BasicLogin | None = None
    context: Callable[[], ssl.SSLContext] | None = None
    tokens: BearerTokens | None = None
    headers: Mapping[str, str] = field(default_factory=dict, hash=False)

    async def read(self, subject: str, number: int) -> list[str] | None:
        """Return a schema behind all that it refers to, as JSON texts.

        The list is empty if the subject has no schema of this id; None if it has none at all.
        """
        path = f"/schemas/ids/{number}/versions?deleted=true"
        used = await self._ask("GET", path, but=_UNKNOWN_ID) or ()
        own = (self._subject_context, subject)
        version = next(
            (one["version"] for one in used if _split(one["subject"], own[0]) == own), None
        )
        if version is None:
            path = f"/subjects/{_quoted(subject)}/versions?deleted=true"
            return None if await self._ask("GET", path, but=_UNKNOWN_SUBJECT) is None else []
        found: dict[tuple[str, int], str] = {}
        await self._gather(own, version, found)
        return [*found.values()]

    async def read_by_guid(self, subject: str, guid: str) -> list[str]:
        """As `read`. A registry that is older than GUIDs knows none."""
        ids = await self._ask(
            "GET", f"/schemas/guids/{_quoted(guid)}/ids", but=HTTPStatus.NOT_FOUND
        )
        for one in ids or ():
            if _context_name(one["context"]) == self._subject_context:
                return await self.read(subject, one["id"]) or []
        return []

    async def versions(self, subject: str) -> list[int]:
        """Return a subject's versions, also the deleted ones that records may still use."""
        path = f"/subjects/{_quoted(subject)}/versions?deleted=true"
        return [*(await self._ask("GET", path, but=_UNKNOWN_SUBJECT) or ())]

    async def id_of(self, subject: str, version: int) -> int:
        """Return the id of a version's schema."""
        path = f"/subjects/{_quoted(subject)}/versions/{version}?deleted=true"
        try:
            return int((await self._ask("GET", path))["id"])
        except (KeyError, TypeError, ValueError) as error:
            raise SchemaRegistryError(f"{self.url}: no id in the answer for {subject}") from error

    async def write(self, versions: Iterable[str], rename: Callable[[str], str]) -> int:
        """Register, in order, what another region's `read` returned; return the last one's id.

        `rename` returns what a subject is called here.
        """
        return int((await self._write(versions, rename))["id"])

    async def write_for_guid(self, versions: Iterable[str], rename: Callable[[str], str]) -> str:
        """As `write`, but return the GUID of the last one."""
        written = await self._write(versions, rename)
        try:
            return str(UUID(str(written.get("guid"))))
        except ValueError:
            remedy = "record headers name schemas by GUID, but this registry gives none: upgrade it"
            raise SchemaRegistryError(f"{self.url}: {remedy}") from None

    async def find(self, versions: Iterable[str], rename: Callable[[str], str]) -> int | None:
        """As `write`, but register nothing; None if a schema is missing here."""
        known: dict[tuple[str, int], int] = {}
        schema_id = None
        for one in map(json.loads, versions):
            path = f"/subjects/{_quoted(rename(one['subject']))}?deleted=true"
            body = _body_of(one, rename, known)
            found = await self._ask("POST", path, body, but=HTTPStatus.NOT_FOUND)
            if found is None:
                return None
            known[one["subject"], one["version"]] = found["version"]
            schema_id = int(found["id"])
        return schema_id

    async def publish(
        self, subject: str, schema_text: str, format_: Format = Format.AVRO
    ) -> int | None:
        """Register a schema under a subject of DWCP's own, and return its id.

        It is None if we may not register the schema, and do not find it there. If it is refused as
        incompatible, the subject's compatibility is set to `NONE`.
        """
        body: dict[str, Any] = {"schema": schema_text}
        if format_ is not Format.AVRO:
            body["schemaType"] = format_
        try:
            if format_ is Format.PROTOBUF:
                body = await self._with_imports(subject, files_in(schema_text))
            return await self._register(subject, body, is_copy=True)
        except _DeniedError:
            return None
        except (KeyError, TypeError, ValueError) as error:
            raise SchemaRegistryError(f"{self.url}: no id in the answer for {subject}") from error

    async def schema(self, name: SchemaName) -> WriterSchema | None:
        """Return the schema with a name; None if the registry says that it lacks some of it."""
        try:
            if name.kind in (IdKind.GLOBAL_ID, IdKind.CONTENT_ID):
                return await self._apicurio_schema(name)
            if name.kind is IdKind.GUID:
                path = f"/schemas/guids/{_quoted(name.identifier)}"
                answer = await self._ask("GET", path, but=_NOT_FOUND)
            elif name.kind is IdKind.ID and int(name.identifier) <= _ID_MAX:
                answer = await self._with_id(int(name.identifier), name.subject)
            else:  # registries answer as they would to a wrong URL
                return None
            if answer is None:
                return None
            return await self._joined(answer, await self._context_of(name, answer))
        except (AttributeError, KeyError, TypeError, ValueError) as error:
            raise SchemaRegistryError(f"{self.url}: no schema in the answer for {name}") from error

    async def text_of(self, name: SchemaName) -> str:
        """Return the text that an id stands for; empty if there is none, or it imports others."""
        if name.kind is not IdKind.ID or int(name.identifier) > _ID_MAX:
            return ""
        match await self._with_id(int(name.identifier), name.subject):
            case {"schema": str(text)} as answer if not answer.get("references"):
                return text
        return ""

    async def has_id(self, subject: str, number: int) -> bool:
        """Tell whether a consumer that reads with a subject finds any schema under an id."""
        return await self._with_id(number, subject) is not None

    async def schemas_under(self, subject: str) -> dict[int, WriterSchema]:
        """Return the latest schemas of a subject by id, the newest first. It only reads."""
        path, schemas = f"/subjects/{_quoted(subject)}/versions", {}
        try:
            versions = await self._ask("GET", path, but=_UNKNOWN_SUBJECT) or ()
            for version in sorted(versions, reverse=True)[:_VERSIONS_MAX]:
                answer = await self._ask("GET", f"{path}/{version}")
                if schema := await self._joined(answer, self._subject_context):
                    schemas[int(answer["id"])] = schema
        except (AttributeError, KeyError, TypeError, ValueError) as error:
            raise SchemaRegistryError(
                f"{self.url}: no schema in the answer for {subject}"
            ) from error
        return schemas

    async def _with_id(self, number: int, subject: str) -> Any:
        """Ask as Confluent's deserializers do: the registry finds the context by the subject.

        Confluent's then falls back to any subject, which other registries do only without one.
        """
        path = f"/schemas/ids/{number}"
        if subject:
            with contextlib.suppress(_DeniedError):  # the account may read only the id's subjects
                query = f"subject={_quoted(subject)}"
                if (
                    answer := await self._ask("GET", f"{path}?{query}", but=_NOT_FOUND)
                ) is not None:
                    return answer
        return await self._ask("GET", path, but=_UNKNOWN_ID)

    async def _context_of(self, name: SchemaName, answer: Mapping[str, Any]) -> str:
        """Return the context in which the references of a schema are."""
        own = self._subject_context
        if answer.get("subject"):  # only recent registries say it
            return _split(answer["subject"], own)[0]
        contexts = []
        if answer.get("references") and name.kind is IdKind.GUID:
            path = f"/schemas/guids/{_quoted(name.identifier)}/ids"
            ids = await self._ask("GET", path, but=_NOT_FOUND) or ()
            contexts = [_context_name(entry["context"]) for entry in ids]
        elif answer.get("references") and name.subject:
            query = f"subject={_quoted(name.subject)}&deleted=true"
            path = f"/schemas/ids/{name.identifier}/versions?{query}"
            uses = await self._ask("GET", path, but=_NOT_FOUND) or ()
            contexts = [_split(use["subject"], own)[0] for use in uses]
        return own if own in contexts or not contexts else contexts[0]

    async def _joined(self, answer: Mapping[str, Any], context: str) -> WriterSchema | None:
        """Fetch what a schema of a context refers to; None if some of that is missing."""
        if not isinstance(answer["schema"], str):
            raise TypeError(answer["schema"])
        schema_type = answer.get("schemaType") or Format.AVRO
        if schema_type not in (Format.AVRO, Format.PROTOBUF):
            text = "" if answer.get("references") else answer["schema"]
            return WriterSchema.of(text, (), schema_type)
        files: list[ProtoFile] = []
        places: dict[str, int] = {}  # in `files`, by path; -1 while it is being fetched

        async def gather(referrer: Mapping[str, Any], own: tuple[str, str]) -> bool:
            imports = []
            for one in referrer.get("references") or ():
                subject = _split(one["subject"], own[0])
                path = self._version_path(subject, one["version"])
                if path not in places and len(places) < _REFERENCES_MAX:
                    places[path] = -1
                    referred = await self._ask("GET", path, but=_NOT_FOUND)
                    if referred is None or not await gather(referred, subject):
                        return False
                    places[path] = len(files) - 1
                imports.append((one.get("name", ""), places.get(path, -1)))
            files.append(ProtoFile(referrer["schema"], own[1], imports))
            return True

        if not await gather(answer, (context, "")):
            return None
        if schema_type == Format.AVRO:
            return WriterSchema.of(answer["schema"], [file.text for file in files[:-1]])
        is_whole = all(place >= 0 for file in files for _, place in file.imports)
        return WriterSchema(joined(files), Format.PROTOBUF) if is_whole else _UNUSABLE

    async def _with_imports(self, subject: str, files: Sequence[ProtoFile]) -> dict[str, Any]:
        """Return the last file as a registry takes it, once this one has all that it imports.

        An import is used under its producer's subject if that has it here. The schema then gets the
        id that this region's producers have for it, and so a key gets their bytes.
        """
        places: list[dict[str, Any]] = []

        def body_of(file: ProtoFile) -> dict[str, Any]:
            references = [{"name": name, **places[place]} for name, place in file.imports]
            return {"schema": file.text, "schemaType": Format.PROTOBUF, "references": references}

        for file in files[:-1]:
            name, body, found = file.subject, body_of(file), None
            with contextlib.suppress(_DeniedError):
                found = await self._ask("POST", f"/subjects/{_quoted(name)}", body, but=_NOT_FOUND)
            if found is None:
                # Apicurio gives a producer our imports if we have registered its schema first.
                name = name if name.startswith(f"{subject}.") else f"{subject}.{name}"
                await self._register(name, body, is_copy=True)
                found = await self._ask("POST", f"/subjects/{_quoted(name)}", body)
            places.append({"subject": name, "version": found["version"]})
        return body_of(files[-1])

    async def _apicurio_schema(self, name: SchemaName) -> WriterSchema | None:
        """Ask Apicurio's own API, which alone knows these ids."""
        if not _APICURIO.search(self._addresses[0]) or int(name.identifier) > _LONG_ID_MAX:
            return None
        texts: dict[str, str] = {}
        asked: set[str] = set()

        async def gather(path: str) -> bool:
            if path in asked or len(asked) > _REFERENCES_MAX:
                return True
            asked.add(path)
            text = await self._ask("GET", path, but=_NOT_FOUND, api=_Api.APICURIO_TEXT)
            if text is None:
                return False
            listing = f"{path.rstrip('/')}/references"  # unknown before its release 2.2
            for one in await self._ask("GET", listing, but=_NOT_FOUND, api=_Api.APICURIO) or ():
                group, artifact = (
                    _quoted(one.get("groupId") or "default"),
                    _quoted(one["artifactId"]),
                )
                if not await gather(
                    f"/groups/{group}/artifacts/{artifact}/versions/{_quoted(one['version'])}"
                ):
                    return False
            texts[path] = text
            return True

        end = "/" if name.kind is IdKind.CONTENT_ID else ""
        if not await gather(f"/ids/{name.kind}s/{name.identifier}{end}"):
            return None
        *references, text = texts.values()
        return WriterSchema.of(text, references)

    @cached_property
    def _addresses(self) -> deque[str]:
        """The one in use comes first."""
        return deque(address.rstrip("/") for address in registry_addresses(self.url))

    @property
    def _subject_context(self) -> str:
        found = re.search(r"/contexts/([^/]+)/*$", self.url)
        return _context_name(unquote(found[1])) if found else _DEFAULT_CONTEXT

    async def _write(self, versions: Iterable[str], rename: Callable[[str], str]) -> dict[str, Any]:
        known: dict[tuple[str, int], int] = {}
        written = {"id": 0}
        for one in map(json.loads, versions):
            subject = rename(one["subject"])
            body = _body_of(one, rename, known)
            number = await self._register(subject, body, is_copy=subject != one["subject"])
            there = await self._ask("POST", f"/subjects/{_quoted(subject)}", body)
            known[one["subject"], one["version"]] = there["version"]
            if _has_rules(body) and not _has_rules(there):  # encrypted fields would be unreadable
                remedy = "this registry drops the schema's ruleSet: turn its rules on"
                raise SchemaRegistryError(f"{self.url}: {subject}: {remedy}")
            written = {**there, "id": number}
        return written

    async def _register(self, subject: str, body: Mapping[str, Any], *, is_copy: bool) -> int:
        path = f"/subjects/{_quoted(subject)}/versions"
        try:
            answer = await self._ask("POST", path, body, but=_INCOMPATIBLE if is_copy else 0)
            if answer is None:
                # The source's registry has checked it; here versions may come in another order.
                config = {"compatibility": "NONE"}
                await self._ask("PUT", f"/config/{_quoted(subject)}", config)
                answer = await self._ask("POST", path, body)
        except _DeniedError as denial:
            return await self._id_despite(denial, subject, body)
        return int(answer["id"])

    async def _id_despite(self, denial: _DeniedError, subject: str, body: Mapping[str, Any]) -> int:
        """An account that may only read is denied even a schema that is registered."""
        with contextlib.suppress(_DeniedError):
            version = await self._ask("POST", f"/subjects/{_quoted(subject)}", body, but=_NOT_FOUND)
            if version is not None:
                return int(version["id"])
        raise _DeniedError(
            f"the registry denies new schemas: let this account write the subject {subject}, or "
            f"register the schema there and let it read that ({denial})"
        ) from denial

    def _version_path(self, subject: tuple[str, str], version: int) -> str:
        context, name = subject
        qualified = name if context == self._subject_context else f":{context}:{name}"
        return f"/subjects/{_quoted(qualified)}/versions/{version}?deleted=true"

    async def _gather(
        self, subject: tuple[str, str], version: int, found: dict[tuple[str, int], str]
    ) -> None:
        one = await self._ask("GET", self._version_path(subject, version))
        for each in one.get("references") or ():
            referred = _split(each["subject"], subject[0])
            each["subject"] = self._without_context(referred)
            if (each["subject"], each["version"]) not in found:
                await self._gather(referred, each["version"], found)
        one["subject"] = self._without_context(subject)
        found[one["subject"], version] = json.dumps(one)

    def _without_context(self, subject: tuple[str, str]) -> str:
        """The target has one context for all; `:.shared:money` becomes `shared.money`."""
        context, name = subject
        if context == self._subject_context:
            return name
        return f"{context.removeprefix('.') or 'default'}.{name}"

    async def _ask(
        self,
        method: str,
        path: str,
        body: Mapping[str, Any] | None = None,
        but: int = 0,
        api: _Api = _Api.CONFLUENT,
    ) -> Any:
        """Ask, and return the answer; None if it is the error with the code `but`."""
        failures = []
        for address in [*self._addresses]:
            base = address if api is _Api.CONFLUENT else _APICURIO.sub("/apis/registry/v2", address)
            try:
                return await self._ask_at(method, base + path, body, but, api)
            except _AddressError as error:
                failures.append(str(error))
                if self._addresses[0] == address:
                    self._addresses.rotate(-1)
        raise SchemaRegistryError("; ".join(failures))

    async def _ask_at(
        self, method: str, url: str, body: Mapping[str, Any] | None, but: int, api: _Api
    ) -> Any:
        token = await self.tokens.token() if self.tokens else ""
        headers = {**self.headers, **({"Authorization": f"Bearer {token}"} if token else {})}
        try:
            status, answer = await self._log_in_and_send(
                method, URL(url, encoded=True), body, headers, api
            )
        except (aiohttp.ClientError, OSError, TimeoutError, ValueError) as error:
            raise _AddressError(f"{url}: {type(error).__name__} {error}") from error
        if self.tokens and status == HTTPStatus.UNAUTHORIZED:
            self.tokens.forget(token)
        if status == HTTPStatus.OK:
            return answer
        problem = answer if isinstance(answer, dict) else {}
        code, text = problem.get("error_code"), problem.get("message", "")
        if but and but in (code, status):
            return None
        shown = str(text).replace(token, "***") if token else str(text)
        raise _error_type(status, code)(f"{url}: {status} {' '.join(shown.split())[:TEXT_MAX]}")

    async def _log_in_and_send(
        self,
        method: str,
        url: URL,
        body: Mapping[str, Any] | None,
        headers: Mapping[str, str],
        api: _Api,
    ) -> tuple[int, Any]:
        timeout = aiohttp.ClientTimeout(total=TIMEOUT_S)
        context = self.context() if self.context else True

        async def send(login: Mapping[str, str]) -> tuple[int, Any]:
            async with (
                aiohttp.ClientSession(headers={**headers, **login}, timeout=timeout) as session,
                session.request(method, url, json=body, ssl=context) as response,
            ):
                if api is _Api.APICURIO_TEXT and response.status == HTTPStatus.OK:
                    return response.status, await response.text(errors="replace")
                return response.status, await _answer_of(response)

        if self.auth is None:
            return await send({})
        for spelling in self.auth.password.spellings():
            status, answer = await send(self.auth.header(spelling))
            if status != HTTPStatus.UNAUTHORIZED:
                self.auth.password.note_accepted(spelling)
                break
        return status, answer


async def _answer_of(response: aiohttp.ClientResponse) -> Any:
    """A gateway in front of a registry refuses a login or a path with a page, not with JSON."""
    try:
        return await response.json(content_type=None)
    except ValueError:
        if response.status not in (HTTPStatus.UNAUTHORIZED, HTTPStatus.FORBIDDEN, _NOT_FOUND):
            raise
        return {"message": response.reason}


def _error_type(status: int, code: object) -> type[SchemaRegistryError]:
    if status in (HTTPStatus.UNAUTHORIZED, HTTPStatus.FORBIDDEN) or code == _READ_ONLY:
        return _DeniedError
    if code == _UNKNOWN_SUBJECT:  # Karapace denies a subject by saying that it does not exist
        return _DeniedError
    return _AddressError if status >= HTTPStatus.INTERNAL_SERVER_ERROR else SchemaRegistryError


def _body_of(
    version: Mapping[str, Any], rename: Callable[[str], str], known: Mapping[tuple[str, int], int]
) -> dict[str, Any]:
    """Return another region's schema as ours; `known` has our versions of its references."""
    body = {name: version[name] for name in _WRITTEN if version.get(name)}
    # Confluent's registry stores its own version there, and then does not find ours.
    (body.get("metadata", {}).get("properties") or {}).pop(_VERSION_PROPERTY, None)
    if version.get("references"):
        body["references"] = [
            {
                "name": each["name"],
                "subject": rename(each["subject"]),
                "version": known[each["subject"], each["version"]],
            }
            for each in version["references"]
        ]
    return body


def _quoted(subject: str) -> str:
    return quote(subject, safe="")


def _context_name(written: str) -> str:
    """A context is written `x`, `.x` or `:.x:`."""
    return "." + written.strip(":").removeprefix(".")


def _split(subject: str, context: str) -> tuple[str, str]:
    """Return a subject's context, which is `context` unless it names one, and its bare name."""
    found = re.fullmatch(r":(\.[^:]*):(.*)", subject)
    return (found[1], found[2]) if found else (context, subject)


def _has_rules(schema: Mapping[str, Any]) -> bool:
    return any((schema.get("ruleSet") or {}).values())
