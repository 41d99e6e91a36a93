"""Opens the certificates, keys and secrets that a configuration names, as a node would."""

import contextlib
import importlib
import os
import shlex
import ssl
import stat
from collections.abc import Collection, Iterator
from datetime import UTC, datetime
from pathlib import Path
from typing import Any, Final

from cryptography import x509
from cryptography.exceptions import UnsupportedAlgorithm
from cryptography.hazmat.primitives.serialization import load_pem_private_key

from dwcp.config.access import SecretConfig, check_token, raised_by, sections_of
from dwcp.config.encryption import read_master_keys
from dwcp.config.kafka_client import KafkaClientConfig, OAuthConfig
from dwcp.config.key_stores import broker_context, ca_paths, tls_inputs, trusting_context
from dwcp.inputs.files import read_bytes
from schemas.errors import ConfigError

# The module that a mechanism needs, and the extra that installs it.
_EXTRAS: Final = {
    "AWS_MSK_IAM": ("aws_msk_iam_sasl_signer", "aws"),
    "GSSAPI": ("gssapi", "kerberos"),
}


def file_problems(config: Any, invalid_fields: Collection[str]) -> Iterator[ConfigError]:
    """Yield what is wrong with the files of a `RegionConfig`.

    Environment variables may be missing: the node may run in another environment.
    """
    for prefix, section in sections_of(config):
        paths = {
            name: value
            for name, value in section
            if isinstance(value, Path) and name not in ("data_dir", "folder")
        }
        problems = [
            problem
            for name, path in paths.items()
            for problem in raised_by(_check_file, config, section, prefix + name, path)
        ]
        if isinstance(section, KafkaClientConfig | OAuthConfig):
            problems = problems or [*_login_problems(prefix.removesuffix("."), section)]
        elif not problems and paths.keys() >= {"cert", "key"}:
            problems += raised_by(_check_pair, f"{prefix}key", paths["cert"], paths["key"])
            is_link = prefix == "link.tls." and "ca" in paths
            if is_link and not problems and not {"region", "cluster"} & {*invalid_fields}:
                from transport.aio.tls import LinkTls, TlsFiles  # noqa: PLC0415 - only with links

                problems += raised_by(LinkTls, TlsFiles(**paths), config.cluster, config.region)
        yield from problems


def file_warnings(config: Any) -> Iterator[str]:
    """Yield missing CA files, and secrets that all can read; a group's access is usual in pods."""
    for prefix, section in sections_of(config):
        for pattern in getattr(section, "ca_files", ()):
            if not ca_paths([pattern]):
                yield f"{prefix}ca_files: no file matches {pattern}"
        for name, path in section:
            is_secret = name in ("key", "keys", "keytab", "file") or prefix.endswith("keystore.")
            with contextlib.suppress(OSError, ValueError):  # `file_problems` reports those
                if is_secret and isinstance(path, Path) and path.stat().st_mode & stat.S_IROTH:
                    remedy = f"chmod o-r {shlex.quote(str(path))}"
                    yield f"{prefix}{name}: every user of this machine can read it: {remedy}"


def check_login_extra(name: str, client: KafkaClientConfig) -> None:
    """Raise ConfigError if a login's library is not installed; `name` is the section's."""
    if client.sasl_mechanism in _EXTRAS:
        module, extra = _EXTRAS[client.sasl_mechanism]
        try:
            importlib.import_module(module)
        except ImportError as error:
            remedy = (
                f"install the extra `{extra}`: pip install 'dwcp[{extra}] @ git+URL', or "
                f"pip install '.[{extra}]' in a clone ({error})"
            )
            if extra == "kerberos":
                remedy += "; on Debian, that needs gcc and libkrb5-dev"
            raise ConfigError(f"{name}.sasl_mechanism", client.sasl_mechanism, remedy) from error


def _login_problems(name: str, section: KafkaClientConfig | OAuthConfig) -> Iterator[ConfigError]:
    if isinstance(section, KafkaClientConfig):
        yield from raised_by(check_login_extra, name, section)
    inputs = tls_inputs(section)
    secrets = [part for part in inputs if isinstance(part, SecretConfig)]
    paths = [part for part in inputs if isinstance(part, Path)]
    paths += (secret.file for secret in secrets if secret.file)
    # A missing file is reported by its own section.
    if all(map(os.path.exists, paths)) and all(s.env in os.environ for s in secrets if s.env):
        make = broker_context if isinstance(section, KafkaClientConfig) else trusting_context
        yield from raised_by(make, name, section)


def _check_file(config: Any, section: Any, field: str, path: Path) -> None:
    try:
        path.stat()
    except (OSError, ValueError) as error:
        remedy = "there is no such file: create it or mend the path"
        raise ConfigError(field, str(path), remedy) from error
    match field.split("."):
        case [*_, "ca"]:
            _check_validity(field, path, _certificates(field, path))
        case [*_, "cert"]:
            _check_validity(field, path, _certificates(field, path)[:1])
        case [*_, "client", "key"] if section.key_password.is_given:
            pass  # opened together with its certificate
        case [*_, "key"]:
            _check_private_key(field, path)
        case ["forecast", "model_path"]:
            section.lstm()
        case ["encryption", "keys"]:
            read_master_keys(path)
        case [*_, "file"]:
            _check_secret(config, field, section)


def _check_secret(config: Any, field: str, secret: SecretConfig) -> None:
    match field.split("."):
        case ["web", "read_token" | "write_token" as token, "file"]:
            check_token(field, config.web.token(token.removesuffix("_token")))
        case ["web", "services", service, "token", "file"]:
            check_token(field, config.web.service_token(service))
        case [*_, "oauth", "token", "file"]:
            check_token(field, secret.read(field.removesuffix(".file")))
        case _:
            secret.read(field.removesuffix(".file"))


def _certificates(field: str, path: Path) -> list[x509.Certificate]:
    try:
        return x509.load_pem_x509_certificates(read_bytes(field, path))
    except ValueError as error:
        remedy = "this file is not a certificate: give PEM (BEGIN CERTIFICATE), saved as ASCII"
        raise ConfigError(field, str(path), remedy) from error


def _check_validity(field: str, path: Path, certificates: list[x509.Certificate]) -> None:
    expires = max(certificate.not_valid_after_utc for certificate in certificates)
    if expires < datetime.now(UTC):
        raise ConfigError(field, str(path), f"it expired on {expires:%Y-%m-%d}: renew it")


def _check_private_key(field: str, path: Path) -> None:
    try:
        load_pem_private_key(read_bytes(field, path), password=None)
    except (ValueError, TypeError, UnsupportedAlgorithm) as error:
        remedy = "this file is not a usable private key: give PEM without a password"
        raise ConfigError(field, str(path), remedy) from error


def _check_pair(field: str, cert: Path, key: Path) -> None:
    try:
        ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER).load_cert_chain(cert, key, password=lambda: "")
    except OSError as error:
        raise ConfigError(field, str(key), f"give the key of {cert} ({error})") from error
