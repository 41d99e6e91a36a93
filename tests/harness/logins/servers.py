"""A token server, a mock of AWS's STS, and MIT's KDC; all on loopback."""

import base64
import contextlib
import json
import os
import shutil
import socket
import ssl
import subprocess
import threading
import time
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from urllib.parse import parse_qsl

from joserfc import jwt
from joserfc.jwk import RSAKey

from connectors.embedded.host import LOOPBACK, free_port
from tests.harness.waiting import wait_until

CLIENT_ID, CLIENT_SECRET = "dwcp", "client+s3cret"
AUDIENCE, ISSUER = "kafka", "test-issuer"
REALM = "DWCP.TEST"


@contextlib.contextmanager
def form_server(answer, certificate=None):
    """Yield the URL of a server; `answer(form, headers)` returns a status and a text."""

    class Handler(BaseHTTPRequestHandler):
        def do_POST(self):
            form = dict(parse_qsl(self.rfile.read(int(self.headers["Content-Length"])).decode()))
            if (answered := answer(form, self.headers)) is not None:  # else: hang up
                self.send_response(answered[0])
                self.send_header("Content-Length", str(len(answered[1].encode())))
                self.end_headers()
                self.wfile.write(answered[1].encode())

        def log_message(self, *_):
            """Keep quiet."""

    with ThreadingHTTPServer((LOOPBACK, 0), Handler) as server:
        if certificate:
            context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
            context.load_cert_chain(certificate)
            server.socket = context.wrap_socket(server.socket, server_side=True)
        threading.Thread(target=server.serve_forever, args=(0.02,), daemon=True).start()
        try:
            yield f"{'https' if certificate else 'http'}://{LOOPBACK}:{server.server_port}/token"
        finally:
            server.shutdown()


class TokenIssuer:
    """Signs JWTs for one client."""

    def __init__(self):
        self.key = RSAKey.generate_key(2048, {"kid": "1", "alg": "RS256", "use": "sig"})
        self.url = ""
        self.reset()

    def reset(self):
        self.lifetime_s = 600
        self.is_down = False
        self.secret = CLIENT_SECRET
        self.requests = []

    def token(self, audience=AUDIENCE):
        now_s = int(time.time())
        claims = {"sub": CLIENT_ID, "iss": ISSUER, "aud": audience, "scope": "kafka"}
        claims |= {"iat": now_s, "exp": now_s + 1 + self.lifetime_s}
        return jwt.encode({"alg": "RS256", "kid": "1"}, claims, self.key)

    def answer(self, form, headers):
        if self.is_down:
            return None
        self.requests.append(form)
        login = base64.b64decode(headers["Authorization"].removeprefix("Basic ")).decode()
        if login != f"{CLIENT_ID}:{self.secret}" or form["grant_type"] != "client_credentials":
            return 401, json.dumps({"error": "invalid_client", "error_description": login})
        token = self.token(form.get("audience", AUDIENCE))
        return 200, json.dumps({"access_token": token, "expires_in": self.lifetime_s})


class Kdc:
    """A realm with the principals `dwcp`, `other` and the broker's, each with a keytab."""

    def __init__(self, folder):
        self.folder = folder
        self.port = free_port()
        self.config = folder / "krb5.conf"
        self.config.write_text(f"""
[libdefaults]
  default_realm = {REALM}
  default_ccache_name = FILE:{folder}/ccache
  dns_lookup_kdc = false
  dns_lookup_realm = false
  dns_canonicalize_hostname = false
  rdns = false
  udp_preference_limit = 1
[kdcdefaults]
  kdc_listen = {LOOPBACK}:{self.port}
  kdc_tcp_listen = {LOOPBACK}:{self.port}
[realms]
  {REALM} = {{
    kdc = {LOOPBACK}:{self.port}
    database_name = {folder}/principals
    key_stash_file = {folder}/stash
  }}
[logging]
  default = FILE:{folder}/kdc.log
""")
        paths = {"KRB5_CONFIG": str(self.config), "KRB5_KDC_PROFILE": str(self.config)}
        self._environment = os.environ | paths

    @staticmethod
    def program(name):
        return shutil.which(name) or shutil.which(name, path="/usr/sbin")

    def keytab(self, name):
        return str(self.folder / f"{name}.keytab")

    def run(self, name, *arguments):
        command = [self.program(name), *arguments]
        subprocess.run(command, env=self._environment, check=True, capture_output=True)

    @contextlib.contextmanager
    def running(self):
        self.run("kdb5_util", "create", "-s", "-P", "master")
        for principal in ("dwcp", "other", f"kafka/{LOOPBACK}"):
            self.run("kadmin.local", "addprinc", "-randkey", principal)
            self.run("kadmin.local", "ktadd", "-k", self.keytab(principal.split("/")[0]), principal)
        command = [self.program("krb5kdc"), "-n"]
        with subprocess.Popen(command, env=self._environment, stderr=subprocess.DEVNULL) as process:
            try:
                wait_until(self._listens, 60, "the KDC")
                yield self
            finally:
                process.kill()

    def _listens(self):
        with socket.socket() as probe:
            return probe.connect_ex((LOOPBACK, self.port)) == 0
