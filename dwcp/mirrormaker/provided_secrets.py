"""Keeps the secrets from `${file:...}` and `${dir:...}` current while `dwcp mirror run` runs."""

import asyncio
import contextlib
import os
from collections.abc import AsyncIterator, Callable, Sequence
from pathlib import Path
from typing import Final

from connectors.retries import Retries
from dwcp.mirrormaker.model import Verdict
from dwcp.mirrormaker.translation import Translation
from schemas.errors import ConfigError
from transport.aio.reloaded import Reloaded

INTERVAL_S: Final = 5.0


def export_secrets(translation: Translation) -> None:
    """Set the variables from which the translated configurations take their secrets."""
    os.environ.update({name: secret.value for name, secret in translation.secrets.items()})


@contextlib.asynccontextmanager
async def following_providers(
    files: Sequence[Path], first: Translation, translate_again: Callable[[], Translation]
) -> AsyncIterator[None]:
    """During the block, export the secrets of `files` again when a provider's file changes."""
    paths = sorted({path for setting in first.settings for path in setting.provider_files})
    if not paths or not all(str(path) != "-" and path.is_file() for path in (*files, *paths)):
        yield  # a pipe can be read only once
        return

    def reload() -> None:
        current = translate_again()
        if refused := current.having(Verdict.REFUSED):
            raise ConfigError("FILE", refused[0].place, refused[0].note)
        if current.configs != first.configs:
            remedy = "a secret is empty, or another setting has changed, which needs a restart"
            raise ConfigError("config.providers", ", ".join(map(str, paths)), remedy)
        export_secrets(current)

    async def follow() -> None:
        # A secret may be part of any value, so the whole file is translated, off the event loop.
        providers = await asyncio.to_thread(Reloaded, "config.providers", paths, reload)
        while True:
            await asyncio.sleep(INTERVAL_S)
            await asyncio.to_thread(providers.get)

    retries = Retries("files.not_reloaded", on=Exception, name="config.providers")
    following = asyncio.create_task(retries.keep_running(follow))
    try:
        yield
    finally:
        following.cancel()
        await asyncio.gather(following, return_exceptions=True)
