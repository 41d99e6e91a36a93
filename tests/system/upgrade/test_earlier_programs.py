"""The tests of what an earlier release's programs rely on also pass in that release."""

import json
import os
import pty
import shlex
import shutil
import subprocess
import sys
import threading
from http.server import BaseHTTPRequestHandler, HTTPServer

import pytest

from tests.harness.releases import CURRENT, FIFTH, SIXTH, cached_release, unpack_release
from tests.harness.repository import ROOT

GO_TESTS = "clients/go/earlier_test.go"
LONG = pytest.mark.long("the same tests on today's code; a release's code does not change")


def assert_passes(command, folder, env):
    done = subprocess.run(command, cwd=folder, env=env, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stdout + done.stderr


@pytest.mark.parametrize(
    ("commit", "name"), [(FIFTH, "test_earlier_programs.py"), (SIXTH, "test_programs_of_0_5.py")]
)
@LONG
def test_the_release_behaves_as_its_tests_claim(tmp_path, commit, name):
    release, tests = unpack_release(commit, tmp_path), f"tests/simulation/network/{name}"
    shutil.copy(ROOT / tests, release.root / tests)

    command = [sys.executable, "-m", "pytest", f"--basetemp={tmp_path / 'runs'}", tests]
    assert_passes(command, release.root, release.env)


@pytest.mark.skipif(not shutil.which("go"), reason="Go is not installed")
@LONG
def test_the_go_client_of_0_5_behaves_as_its_tests_claim(tmp_path):
    folder = shutil.copytree(cached_release(SIXTH).root / "clients/go", tmp_path / "go")
    shutil.copy(ROOT / GO_TESTS, folder)

    assert_passes(["go", "test", "-trimpath", "-run", "^TestEarlier", "."], folder, os.environ)


@pytest.fixture
def node():
    """A node that takes every eviction, and keeps the paths in `posted`."""

    class Handler(BaseHTTPRequestHandler):
        def do_GET(self):
            self.answer({"peers": []})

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


@pytest.mark.parametrize("commit", [SIXTH, None], ids=["0.5.0", "today"])
def test_a_script_that_evicts_ends_at_a_terminal(node, commit):
    release = cached_release(commit) if commit else CURRENT
    url = f"http://127.0.0.1:{node.server_port}"
    script = shlex.join(release.command("federation", "evict", "b", "--url", url)) + " && echo next"
    login = "import os, sys; os.login_tty(0); os.execvp('sh', ['sh', '-c', sys.argv[1]])"
    screen, terminal = pty.openpty()
    try:
        command = [sys.executable, "-c", login, script]
        subprocess.run(command, stdin=terminal, env=release.env, timeout=60, check=True)
        shown = os.read(screen, 4_096).decode()
    finally:
        os.close(screen)
        os.close(terminal)

    assert node.posted == ["/federation/evict"]
    assert shown.split()[-1] == "next"
    assert ("Ctrl-C" in shown) == (release is CURRENT)
