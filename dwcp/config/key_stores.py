"""Makes the TLS contexts for brokers, token endpoints and registries, also of Java's stores."""

import contextlib
import ctypes
import glob
import itertools
import os
import re
import secrets
import ssl
import tempfile
from collections.abc import Callable, Iterable, Iterator
from functools import partial
from pathlib import Path
from typing import Final, TypeVar

from cryptography import x509
from cryptography.exceptions import UnsupportedAlgorithm
from cryptography.hazmat.primitives import serialization
from cryptography.hazmat.primitives.asymmetric.types import PrivateKeyTypes
from cryptography.hazmat.primitives.serialization import Encoding, PrivateFormat, pkcs12

from dwcp.config.access import SecretConfig
from dwcp.config.kafka_client import KafkaClientConfig, OAuthConfig, StoreConfig
from dwcp.config.schema_registry import SchemaRegistryConfig
from dwcp.inputs import jks
from dwcp.inputs.files import read_bytes
from schemas.errors import ConfigError

T = TypeVar("T")

_DESCRIPTORS: Final = Path("/proc/self/fd")
_MFD_CLOEXEC: Final = 1
_JCEKS: Final = b"\xce\xce\xce\xce"
_PEM_KEY: Final = re.compile(rb"-----BEGIN ([A-Z ]*PRIVATE KEY)-----.*?-----END \1-----", re.DOTALL)
_PEM_CERTIFICATE: Final = b"-----BEGIN CERTIFICATE-----"


def broker_context(name: str, client: KafkaClientConfig) -> ssl.SSLContext:
    """Return the context for brokers; `name` is the section's. Raises ConfigError."""
    context = trusting_context(name, client)
    context.check_hostname = client.check_hostname
    key_passwords = _spellings(f"{name}.key_password", client.key_password)
    if (cert := client.cert) is not None:

        def load(password: str | None) -> None:
            context.load_cert_chain(cert, client.key, password=lambda: password or "")

        try:
            _unlocked(load, key_passwords)
        except (OSError, ValueError) as error:
            remedy = f"give readable PEM files: the key of {cert}, and key_password if it "
            remedy += f"is encrypted ({error})"
            raise ConfigError(f"{name}.key", str(client.key), remedy) from error
    elif client.keystore.is_given:
        with _opened(f"{name}.keystore", client.keystore) as (content, store_passwords):
            identity = _unlocked(partial(_identity, content), store_passwords, key_passwords)
            _present(context, *identity)
    return context


def trusting_context(name: str, section: KafkaClientConfig | OAuthConfig) -> ssl.SSLContext:
    """Return a context that trusts `ca`, `ca_files` and `truststore`, or else the system's CAs."""
    trusted = b""
    if section.truststore.is_given:
        with _opened(f"{name}.truststore", section.truststore) as (content, passwords):
            trusted = b"".join(
                certificate.public_bytes(Encoding.DER)
                for certificate in _unlocked(partial(_trusted, content), passwords)
            )
            if not trusted:  # OpenSSL would fall back to the system's
                raise ValueError("it holds no certificate")
    trusted += _pem_certificates(f"{name}.ca_files", ca_paths(section.ca_files))
    if section.ca_files and not (trusted or section.ca):
        remedy = "no file matches: create one, or correct the pattern"
        raise ConfigError(f"{name}.ca_files", ", ".join(section.ca_files), remedy)
    return _trusting(name, section.ca, trusted or None)


def ca_paths(patterns: Iterable[str]) -> list[Path]:
    """Return the files that match now; as in a shell, `*` skips a mounted Secret's `..data`."""
    usable = (pattern for pattern in patterns if "\0" not in pattern)
    return [Path(name) for pattern in usable for name in sorted(glob.glob(pattern))]  # noqa: PTH207


def _pem_certificates(field: str, paths: Iterable[Path]) -> bytes:
    certificates = []
    for path in paths:
        try:
            certificates += x509.load_pem_x509_certificates(read_bytes(field, path))
        except (ValueError, x509.InvalidVersion) as error:
            remedy = "this file is not a PEM certificate: replace it, or narrow the pattern"
            raise ConfigError(field, str(path), remedy) from error
    return b"".join(certificate.public_bytes(Encoding.DER) for certificate in certificates)


def check_whole_pem(name: str, paths: Iterable[Path]) -> None:
    """Raise ConfigError for a file that ends within a PEM block, which its parser would skip."""
    for path in paths:
        content = read_bytes(name, path)
        if content.count(b"-----BEGIN ") > content.count(b"-----END "):
            raise ConfigError(name, str(path), "it ends within a PEM block: copy it again")


def registry_context(registry: SchemaRegistryConfig) -> ssl.SSLContext:
    """Return the context for a Schema Registry. Raises ConfigError."""
    context = _trusting(registry.section, registry.ca, None)
    if registry.cert is not None:
        try:
            context.load_cert_chain(registry.cert, registry.key, password=lambda: "")
        except (OSError, ValueError) as error:
            remedy = f"give readable PEM files: the unencrypted key of {registry.cert} ({error})"
            raise ConfigError(f"{registry.section}.key", str(registry.key), remedy) from error
    return context


def _trusting(name: str, ca: Path | None, trusted: bytes | None) -> ssl.SSLContext:
    try:
        context = ssl.create_default_context(cafile=ca, cadata=trusted)
    except (OSError, ValueError) as error:
        remedy = f"give readable PEM files ({error})"
        raise ConfigError(f"{name}.ca", str(ca), remedy) from error
    # Python sets it from 3.13 on. It refuses what Java accepts: an authority without key usage, as
    # `openssl req -x509` and Strimzi make them.
    context.verify_flags &= ~ssl.VERIFY_X509_STRICT
    if trusted:  # Java also accepts an intermediate authority, or the broker's own certificate
        context.verify_flags |= ssl.VERIFY_X509_PARTIAL_CHAIN
    return context


def tls_inputs(section: KafkaClientConfig | OAuthConfig) -> list[Path | SecretConfig]:
    """Return the files and secrets that a section's context is made of."""
    stores = [section.truststore]
    inputs: list[Path | SecretConfig | None] = [section.ca, *ca_paths(section.ca_files)]
    if isinstance(section, KafkaClientConfig):
        stores.append(section.keystore)
        inputs += (section.cert, section.key, section.key_password)
    inputs += (part for store in stores for part in (store.path, store.password, store.pem))
    return [part for part in inputs if part is not None]


def _spellings(name: str, password: SecretConfig) -> tuple[str | None, ...]:
    return password.spellings(name) if password.is_given else (None,)


def _unlocked(unlock: Callable[..., T], *passwords: Iterable[str | None]) -> T:
    """Call `unlock` with the spellings of its passwords until it succeeds."""
    *earlier, last = itertools.product(*passwords)
    for spellings in earlier:
        with contextlib.suppress(OSError, TypeError, ValueError):
            return unlock(*spellings)
    return unlock(*last)


@contextlib.contextmanager
def _opened(name: str, store: StoreConfig) -> Iterator[tuple[bytes, Iterable[str | None]]]:
    """Yield a store's content and password's spellings, and report trouble as the setting's."""
    if store.path is not None:
        field, source = f"{name}.path", str(store.path)
        content = read_bytes(field, store.path)
    else:
        field, source = f"{name}.pem", str(store.pem.env or store.pem.file)
        content = store.pem.read(field).encode()
    if content.startswith(_JCEKS):
        remedy = "JCEKS is not read: convert it with keytool -importkeystore -deststoretype PKCS12"
        raise ConfigError(field, source, remedy)
    try:
        yield content, _spellings(f"{name}.password", store.password)
    except (OSError, TypeError, ValueError, UnsupportedAlgorithm, x509.InvalidVersion) as error:
        remedy = f"give a JKS, PKCS12 or PEM store with its password ({error})"
        raise ConfigError(field, source, remedy) from error


def _is_pem(content: bytes) -> bool:
    return b"-----BEGIN " in content


def _trusted(content: bytes, password: str | None) -> list[x509.Certificate]:
    if content.startswith(jks.MAGIC):
        # Of a key's chain, Java trusts the first certificate.
        firsts = (der for e in jks.jks_entries(content, password) for der in e.certificates[:1])
        return [*map(x509.load_der_x509_certificate, firsts)]
    if _is_pem(content):
        return x509.load_pem_x509_certificates(content) if _PEM_CERTIFICATE in content else []
    _, own, others = pkcs12.load_key_and_certificates(content, _encoded(password))
    return [own, *others] if own else others


def _identity(
    content: bytes, store_password: str | None, key_password: str | None
) -> tuple[PrivateKeyTypes, list[x509.Certificate]]:
    """Return a key store's private key and its chain."""
    password = key_password or store_password
    if content.startswith(jks.MAGIC):
        entries = jks.jks_entries(content, store_password)
        keys = [(e.protected_key, e.certificates) for e in entries if e.protected_key]
        if len(keys) != 1:
            raise ValueError(f"it holds {len(keys)} private keys; it needs exactly one")
        der = jks.unprotected_key(keys[0][0], password or "")
        chain = [*map(x509.load_der_x509_certificate, keys[0][1])]
        return serialization.load_der_private_key(der, None), chain
    if _is_pem(content):
        if not (found := _PEM_KEY.search(content)) or _PEM_CERTIFICATE not in content:
            raise ValueError("it needs a private key and its certificate")
        is_encrypted = b"ENCRYPTED" in found[0]
        if is_encrypted and not password:
            raise ValueError("the key is encrypted: set key_password")
        key = serialization.load_pem_private_key(
            found[0], _encoded(password) if is_encrypted else None
        )
        return key, x509.load_pem_x509_certificates(content.replace(found[0], b""))
    stored, own, others = pkcs12.load_key_and_certificates(
        content, _encoded(store_password or key_password)
    )
    if stored is None or own is None:
        raise ValueError("it needs a private key and its certificate")
    return stored, _chain(own, others)


def _chain(own: x509.Certificate, others: list[x509.Certificate]) -> list[x509.Certificate]:
    """PKCS12 keeps no order, and mixes trusted certificates in; Java's TLS wants a clean chain."""
    chain = [own]
    by_subject = {certificate.subject: certificate for certificate in others}
    while chain[-1].issuer != chain[-1].subject and chain[-1].issuer in by_subject:
        chain.append(by_subject.pop(chain[-1].issuer))
    return chain


def _encoded(password: str | None) -> bytes | None:
    return password.encode() if password else None


def _present(context: ssl.SSLContext, key: PrivateKeyTypes, chain: list[x509.Certificate]) -> None:
    """`ssl` loads keys only from files, so this one is encrypted with a password kept nowhere."""
    password = secrets.token_hex(32).encode()
    encryption = serialization.BestAvailableEncryption(password)
    parts = [key.private_bytes(Encoding.PEM, PrivateFormat.PKCS8, encryption)]
    parts += (certificate.public_bytes(Encoding.PEM) for certificate in chain)
    with _scratch_file() as path:
        path.write_bytes(b"".join(parts))
        context.load_cert_chain(path, password=password)


@contextlib.contextmanager
def _scratch_file() -> Iterator[Path]:
    """On Linux it is in memory, since a container may have no writable folder."""
    if _DESCRIPTORS.is_dir() and (descriptor := _memory_file()) is not None:
        with os.fdopen(descriptor) as file:
            yield _DESCRIPTORS / str(file.fileno())
    else:
        with tempfile.TemporaryDirectory(prefix="dwcp-") as folder:
            yield Path(folder, "identity.pem")


def _memory_file() -> int | None:
    """Return the descriptor of a new file in memory, if the system has such files."""
    if hasattr(os, "memfd_create"):
        return os.memfd_create("identity.pem")
    # A Python built for old Linux systems, such as conda-forge's, lacks what the C library has.
    library = ctypes.CDLL(None)
    if not hasattr(library, "memfd_create"):
        return None
    descriptor: int = library.memfd_create(b"identity.pem", _MFD_CLOEXEC)
    return descriptor if descriptor >= 0 else None
