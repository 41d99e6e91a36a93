"""`dwcp federation evict` asks no question, because scripts of earlier releases answer none."""

import json
import os
import pty
import shlex
import subprocess
import sys
import threading
from http.server import BaseHTTPRequestHandler, HTTPServer

import pytest

from tests.harness.releases import CURRENT


@pytest.fixture
def node():
    """A node that takes every eviction, and keeps the paths in `posted`."""

    class Handler(BaseHTTPRequestHandler):
        def do_GET(self):
            self.answer({"peers": [], "regions": []})

        def do_POST(self):
            self.rfile.read(int(self.headers["Content-Length"]))
            server.posted.append(self.path)
            self.answer({"in": "a", "region": "b", "state": "evicted", "addresses": []})

        def answer(self, body):
            self.send_response(200)
            self.end_headers()
            self.wfile.write(json.dumps(body).encode())

    with HTTPServer(("127.0.0.1", 0), Handler) as server:
        server.posted = []
        thread = threading.Thread(target=server.serve_forever, args=(0.01,))
        thread.start()
        yield server
        server.shutdown()
        thread.join()


def test_a_script_that_evicts_ends_at_a_terminal(node):
    url = f"http://127.0.0.1:{node.server_port}"
    script = shlex.join(CURRENT.command("federation", "evict", "b", "--url", url)) + " && echo next"
    login = "import os, sys; os.login_tty(0); os.execvp('sh', ['sh', '-c', sys.argv[1]])"
    screen, terminal = pty.openpty()
    try:
        command = [sys.executable, "-c", login, script]
        subprocess.run(command, stdin=terminal, env=CURRENT.env, timeout=60, check=True)
        shown = os.read(screen, 4_096).decode()
    finally:
        os.close(screen)
        os.close(terminal)

    assert node.posted == ["/federation/evict"]
    assert shown.split()[-1] == "next"
    assert "Ctrl-C" in shown
