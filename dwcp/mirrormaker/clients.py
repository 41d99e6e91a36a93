"""Translates the security settings of Kafka's Java client to `kafka.client`. Pure."""

import re
from typing import Any, Final, NamedTuple
from urllib.parse import unquote, urlsplit

from dwcp.config.kafka_client import REQUEST_BYTES_MIN
from dwcp.mirrormaker.model import Cluster, Scope, Verdict, missing_key

_JAAS: Final = "sasl.jaas.config"
_EVENT_HUBS: Final = ".servicebus.windows.net:"
_OPTION: Final = r"""\s*+([\w.$-]++)\s*=\s*("(?:\\.|[^"\\])*+"|'(?:\\.|[^'\\])*+'|[^\s;"']++)"""
_ENTRY: Final = re.compile(
    rf"([\w.$]+)\s+(?i:required|requisite|sufficient|optional)((?:{_OPTION})*)\s*;?"
)
_MODULES: Final = re.compile(r"org\.apache\.kafka\.common\.security\..*|.*\.(Krb5|IAM)LoginModule")
_ESCAPES: Final = {"a": "\a", "b": "\b", "f": "\f", "n": "\n", "r": "\r", "t": "\t", "v": "\v"}
_MECHANISMS: Final = (
    "GSSAPI",
    "PLAIN",
    "SCRAM-SHA-256",
    "SCRAM-SHA-512",
    "OAUTHBEARER",
    "AWS_MSK_IAM",
)
_MAX_REQUEST: Final = "max.request.size"
_MAX_IDLE: Final = "connections.max.idle.ms"
_IDLE_LIMITS_MS: Final = (1_000, 86_400_000)
_UNSUPPORTED_OPTIONS: Final = re.compile(
    r"tokenauth|awsRoleAccessKeyId|oauth\.(refresh|password|client\.assertion).*"
)


class Secret(NamedTuple):
    """A value that the translated configuration reads from an environment variable."""

    key: str
    value: str


class ClientTranslator:
    """Translates one cluster's login; `secrets` gains its secrets, by environment variable."""

    def __init__(self, cluster: Cluster, secrets: dict[str, Secret]) -> None:
        self._cluster = cluster
        self._settings = cluster.settings
        self._secrets = secrets

    def client(self) -> dict[str, Any]:
        """Return the section; raises ConfigError if a needed key is missing."""
        protocols = ("PLAINTEXT", "SSL", "SASL_PLAINTEXT", "SASL_SSL")
        protocol = self._settings.choice("security.protocol", *protocols)
        client = {"security_protocol": protocol, **(self._cluster.client or {})}
        if protocol.endswith("SSL"):
            client |= self._tls()
        if protocol.startswith("SASL") and "sasl_mechanism" not in client:
            client |= self._sasl()
        if _EVENT_HUBS in self._settings.text("bootstrap.servers"):
            client["compression"] = "gzip"  # the only codec that it takes
            client["max_request_size"] = REQUEST_BYTES_MIN  # as Microsoft demands
        elif _MAX_REQUEST in self._settings:
            client["max_request_size"] = self._request_bytes()
        client |= {"client_id": self._client_id(), "rack": self._settings.text("client.rack")}
        if _MAX_IDLE in self._settings:
            idle_ms = self._settings.number(_MAX_IDLE, -1)
            least_ms, most_ms = _IDLE_LIMITS_MS  # a negative value means never
            client["max_idle_ms"] = max(least_ms, idle_ms) if 0 <= idle_ms < most_ms else most_ms
        return _without_blanks(client)

    def _request_bytes(self) -> int:
        size_bytes = self._settings.number(_MAX_REQUEST, REQUEST_BYTES_MIN)
        if size_bytes < REQUEST_BYTES_MIN:
            self._settings.warn(_MAX_REQUEST, f"DWCP needs {REQUEST_BYTES_MIN:,}, and uses that")
        return max(size_bytes, REQUEST_BYTES_MIN)

    def _spelled(self, name: str) -> str:
        return self._cluster.spelling.login_prefix + name

    def _client_id(self) -> str:
        setting = self._settings.settings.get("client.id")
        if setting is not None and (setting.name or setting.key) == "client.id":
            setting.warn("MirrorMaker ignored it here; DWCP gives it to the source and the target")
        return self._settings.text("client.id")

    def _secret(self, purpose: str, name: str, value: str | None = None) -> dict[str, str]:
        value = self._settings.text(name) if value is None else value
        if not value:
            return {}
        setting = self._settings.settings[name]
        setting.is_secret = True
        variable = re.sub(r"[^A-Z0-9]", "_", f"MM2_{self._cluster.alias}_{purpose}".upper())
        # A cluster's consumer and producer may have logins of their own.
        while self._secrets.setdefault(variable, Secret(setting.label, value)).value != value:
            variable += "_2"
        return {"env": variable}

    def _tls(self) -> dict[str, Any]:
        settings = self._settings
        tls: dict[str, Any] = {
            "truststore": self._store("truststore", "certificates"),
            "keystore": self._store("keystore", "key", "certificate.chain"),
        }
        if tls["keystore"]:
            tls["key_password"] = self._secret("key_password", "ssl.key.password")
        if not settings.text("ssl.endpoint.identification.algorithm", "https"):
            tls["check_hostname"] = False
        return tls

    def _store(self, store: str, *pem_parts: str) -> dict[str, Any]:
        settings, prefix = self._settings, f"ssl.{store}."
        settings.choice(f"{prefix}type", "JKS", "PKCS12", "PEM")
        if settings.text(prefix + pem_parts[0]):
            pem = _pem("".join(settings.text(prefix + part) for part in pem_parts))
            return {"pem": self._secret(f"{store}_pem", prefix + pem_parts[0], pem)}
        if path := settings.text(f"{prefix}location"):
            return {
                "path": path,
                "password": self._secret(f"{store}_password", f"{prefix}password"),
            }
        return {}

    def _sasl(self) -> dict[str, Any]:
        settings = self._settings
        mechanism = settings.choice("sasl.mechanism", *_MECHANISMS)
        options = jaas_options(settings)
        handler = settings.text("sasl.login.callback.handler.class")
        if mechanism == "AWS_MSK_IAM" or handler.endswith("IAMOAuthBearerLoginCallbackHandler"):
            aws = {
                "profile": options.get("awsProfileName"),
                "role_arn": options.get("awsRoleArn"),
                "session_name": options.get("awsRoleSessionName"),
                "external_id": options.get("awsRoleExternalId"),
            }
            return {"sasl_mechanism": "AWS_MSK_IAM", "aws": aws}
        if mechanism == "OAUTHBEARER":
            return {"sasl_mechanism": mechanism, "oauth": self._oauth(options)}
        if mechanism == "GSSAPI":
            if "password" in options:
                key = self._spelled("sasl.mechanism")
                settings.refuse(_JAAS, f"a password needs {key}; the default is GSSAPI")
            if "ticketCache" in options:
                settings.warn(_JAAS, "DWCP ignores ticketCache: set KRB5CCNAME to that file")
            service_name = settings.text("sasl.kerberos.service.name") or options.get("serviceName")
            kerberos = {"principal": options.get("principal"), "keytab": options.get("keyTab")}
            return {
                "sasl_mechanism": mechanism,
                "kerberos": kerberos | {"service_name": service_name},
            }
        if _JAAS not in settings:
            remedy = f"{mechanism} needs it; copy the KafkaClient entry of the JVM's JAAS file"
            raise missing_key(self._spelled(_JAAS), remedy)
        is_refused = settings.settings[_JAAS].verdict is Verdict.REFUSED
        if not is_refused and not (options.get("username") and options.get("password")):
            settings.refuse(_JAAS, f"{mechanism} needs the options username and password")
        return {
            "sasl_mechanism": mechanism,
            "username": options.get("username"),
            "password": self._secret("password", _JAAS, options.get("password", "")),
        }

    def _oauth(self, options: dict[str, str]) -> dict[str, Any]:
        """Accept the options of Kafka's login handler and of Strimzi's."""
        prefix, settings = "sasl.oauthbearer.", self._settings

        def option(*names: str) -> str:
            return next((options[name] for name in names if name in options), "")

        extensions = {
            match[1]: value
            for name, value in options.items()
            if (match := re.fullmatch(r"(?:extension_|oauth\.sasl\.extension\.)(.+)", name))
        }
        url = settings.text(f"{prefix}token.endpoint.url", option("oauth.token.endpoint.uri"))
        if path := option("oauth.access.token.location"):
            return {"token": {"file": path}, "extensions": extensions}
        if not url and not option("oauth.access.token"):
            remedy = "DWCP makes no unsecured tokens: name a token endpoint, or a file: URL"
            key = self._spelled(f"{prefix}token.endpoint.url")
            settings.refuse("sasl.mechanism", f"OAUTHBEARER needs {key}; {remedy}")
        if url.startswith("file:"):
            return {"token": {"file": unquote(urlsplit(url).path)}, "extensions": extensions}
        credentials = f"{prefix}client.credentials.client."
        store_password = option("ssl.truststore.password", "oauth.ssl.truststore.password")
        return {
            "token_url": url,
            "token": self._secret("token", _JAAS, option("oauth.access.token")),
            "client_id": settings.text(f"{credentials}id", option("clientId", "oauth.client.id")),
            "client_secret": self._secret("client_secret", f"{credentials}secret")
            or self._secret("client_secret", _JAAS, option("clientSecret", "oauth.client.secret")),
            "scope": settings.text(f"{prefix}scope", option("scope", "oauth.scope")),
            "urlencode": settings.flag(f"{prefix}header.urlencode", default=False) or None,
            "audience": option("oauth.audience"),
            "extensions": extensions,
            "truststore": {
                "path": option("ssl.truststore.location", "oauth.ssl.truststore.location"),
                "password": self._secret("oauth_truststore_password", _JAAS, store_password),
            },
        }


def jaas_options(settings: Scope) -> dict[str, str]:
    """Return the options of `sasl.jaas.config`. A refusal quotes none of them."""
    if _JAAS not in settings:
        return {}
    entry = _ENTRY.fullmatch(settings.text(_JAAS))
    if entry is None:
        remedy = 'write one entry: LoginModule required name="value" ...;'
        settings.refuse(_JAAS, remedy)
        return {}
    if not _MODULES.fullmatch(entry[1]):
        settings.refuse(_JAAS, f"DWCP cannot run the login module {entry[1]}")
    options = {name: _unquoted(value) for name, value in re.findall(_OPTION, entry[2])}
    for name in filter(_UNSUPPORTED_OPTIONS.fullmatch, options):
        settings.refuse(_JAAS, f"its option {name} is not supported: use another login")
    return options


def _unquoted(value: str) -> str:
    if value[0] not in "\"'":
        return value
    return re.sub(r"\\(.)", lambda escape: _ESCAPES.get(escape[1], escape[1]), value[1:-1])


def _pem(text: str) -> str:
    """Restore the line breaks that a properties file drops."""
    blocks = re.findall(r"(-----BEGIN [^-]+-----)([^-]*)(-----END [^-]+-----)", text)
    lines = [
        line
        for begin, body, end in blocks
        for line in (begin, *re.findall(".{1,64}", "".join(body.split())), end)
    ]
    return "\n".join([*lines, ""]) or text


def _without_blanks(section: dict[str, Any]) -> dict[str, Any]:
    values = {
        name: _without_blanks(value) if isinstance(value, dict) else value
        for name, value in section.items()
    }
    return {name: value for name, value in values.items() if value not in (None, "", {})}
