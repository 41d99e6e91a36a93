"""Turns a section `schema_registry` into a client, with its encryption and login."""

from aiokafka.errors import KafkaError

from connectors.kafka.auth.tokens import Tokens
from dwcp.config.key_stores import registry_context
from dwcp.config.schema_registry import HEADER_OF_EXTENSION, SchemaRegistryConfig
from dwcp.node.kafka_login import oauth_tokens
from dwcp.node.secrets import files_of, load_password
from schemas.errors import SchemaRegistryError
from streams.mirror.registry.client import BasicLogin, Registry
from transport.aio.reloaded import Reloaded


def registry_of(config: SchemaRegistryConfig) -> Registry | None:
    """Return how to reach it, if there is one, without contacting anybody.

    Raises:
        ConfigError: A file or a secret cannot be used.
    """
    if config.url is None:
        return None
    name, auth, tokens = config.section, None, None
    if config.username is not None:
        auth = BasicLogin(config.username, load_password(f"{name}.password", config.password))
    if config.oauth.is_given:
        tokens = _RegistryTokens(oauth_tokens(f"{name}.oauth", config.oauth))
    files = files_of((config.ca, config.cert, config.key))
    context = Reloaded(name, files, lambda: registry_context(config)).get
    headers = {HEADER_OF_EXTENSION[key]: value for key, value in config.oauth.extensions.items()}
    return Registry(config.url, auth, context, tokens, headers)


class _RegistryTokens:
    """Tokens as brokers get them, with the errors that a registry's callers expect."""

    def __init__(self, tokens: Tokens) -> None:
        self._tokens = tokens

    async def token(self) -> str:
        try:
            return str(await self._tokens.token())
        except KafkaError as error:
            raise SchemaRegistryError(str(error)) from error

    def forget(self, token: str) -> None:
        self._tokens.forget(token)
