"""Runs a test where there is IPv6, or where there is nothing else."""

import socket
import subprocess
import sys

import pytest

from tests.harness.repository import ROOT

POD_ADDRESS = "fd00:1::7"
_SETUP = (
    "ip link set lo up && ip address del 127.0.0.1/8 dev lo && "
    f"ip address add {POD_ADDRESS} dev lo nodad"
)


def has_address(host):
    try:
        socket.create_server((host, 0), family=socket.getaddrinfo(host, 0)[0][0]).close()
    except OSError:
        return False
    return True


def require_ipv6():
    if not has_address("::1"):
        pytest.skip("this machine has no IPv6")


def has_passed_without_ipv4(request):
    """Run a test again in a network namespace with only `::1` and `POD_ADDRESS`.

    In there this returns False, so that the test goes on.
    """
    if has_address(POD_ADDRESS):
        assert not has_address("127.0.0.1")
        return False
    shell = ["unshare", "--map-root-user", "--net", "sh", "-c"]
    tried = subprocess.run([*shell, _SETUP], capture_output=True, text=True, check=False)
    if tried.returncode:
        pytest.skip(f"this machine has no IPv6 in a namespace: {tried.stderr}")
    test = [sys.executable, "-m", "pytest", "-q", "--fail-on-skip", request.node.nodeid]
    # Otherwise pytest deletes the folders of earlier runs, some of which the namespace may not.
    test += ["--basetemp", request.getfixturevalue("tmp_path") / "ipv6"]
    subprocess.run([*shell, f'{_SETUP} && exec "$@"', "sh", *test], cwd=ROOT, check=True)
    return True
