"""Key stores and trust stores as Java's keytool writes them."""

import subprocess

from cryptography import x509
from cryptography.hazmat.primitives import serialization
from cryptography.hazmat.primitives.serialization import Encoding, PrivateFormat, pkcs12

from connectors.embedded.java import find_java
from dwcp.certs.authority import Authority

STORE_PASSWORD, KEY_PASSWORD = "store-s3cret", "key-s3cret"


class Stores:
    """One authority, a server on loopback and a client, in `folder`."""

    def __init__(self, folder):
        self.folder = folder
        authority = Authority(folder)
        self.ca = authority.init("kafka").path
        server = authority.issue("broker", hosts=["127.0.0.1"]).path
        self.server = folder / "server-keystore.pem"
        self.server.write_bytes(server.with_suffix(".key").read_bytes() + server.read_bytes())
        self.cert = authority.issue("client").path
        (folder / "store-password").write_text(STORE_PASSWORD)
        (folder / "key-password").write_text(KEY_PASSWORD)
        self.password = {"file": str(folder / "store-password")}
        self.key_password = {"file": str(folder / "key-password")}

        key = serialization.load_pem_private_key(self.cert.with_suffix(".key").read_bytes(), None)
        locked = serialization.BestAvailableEncryption(KEY_PASSWORD.encode())
        encrypted = key.private_bytes(Encoding.PEM, PrivateFormat.PKCS8, locked)
        (folder / "encrypted.key").write_bytes(encrypted)
        (folder / "keystore.pem").write_bytes(encrypted + self.cert.read_bytes())
        own, ca = (x509.load_pem_x509_certificate(p.read_bytes()) for p in (self.cert, self.ca))
        locked = serialization.BestAvailableEncryption(STORE_PASSWORD.encode())
        exported = pkcs12.serialize_key_and_certificates(b"client", key, own, [ca], locked)
        (folder / "exported.p12").write_bytes(exported)
        for kind, suffix, key_password in (
            ("JKS", "jks", KEY_PASSWORD),
            ("PKCS12", "p12", STORE_PASSWORD),
        ):
            self._keytool(
                f"-importcert -file ca.pem -keystore truststore.{suffix} -storetype {kind}"
            )
            self._keytool(
                f"-importkeystore -srckeystore exported.p12 -srcstorepass {STORE_PASSWORD} "
                f"-srcalias client -destkeystore keystore.{suffix} -deststoretype {kind} "
                f"-destkeypass {key_password}"
            )

    def store(self, name):
        """Return the settings of one of the stores."""
        return {"path": str(self.folder / name), "password": self.password}

    def _keytool(self, arguments):
        keytool = find_java().executable.with_name("keytool")
        command = [keytool, "-J-XX:TieredStopAtLevel=1"]
        command += [*arguments.split(), "-noprompt", "-storepass", STORE_PASSWORD]
        subprocess.run(command, cwd=self.folder, check=True, capture_output=True)
