"""Debian's nginx as it ships, with a bare `proxy_pass`; or as deploy/nginx sets it up."""

import asyncio
import contextlib
import os
import re
import shutil
from pathlib import Path

import pytest

from connectors.embedded.host import LOOPBACK, free_port
from tests.harness.repository import ROOT
from tests.harness.waiting import until

DEPLOYED = ROOT / "deploy" / "nginx"
SHIPPED = Path("/etc/nginx/nginx.conf")
_BUFFERS = ("client_body", "proxy", "fastcgi", "uwsgi", "scgi")


@contextlib.asynccontextmanager
async def nginx(folder, upstream_url, directives=""):
    """Run one process on loopback, with its files in a folder, and yield its URL."""
    async with nginx_with(
        folder, f"{directives} location / {{ proxy_pass {upstream_url}; }}"
    ) as url:
        yield url


@contextlib.asynccontextmanager
async def nginx_with(folder, locations, port=None):
    """As `nginx`, with these directives in its one server."""
    nginx_program()
    port = port or free_port()
    async with _running(folder, _config(folder, port, locations)):
        yield f"http://{LOOPBACK}:{port}"


def with_token(token):
    """Return a directive by which nginx logs in for its clients."""
    return f'proxy_set_header Authorization "Bearer {token}";'


def prefix_location(prefix, upstream_url):
    """Return our location for a path prefix."""
    text = (DEPLOYED / "path-prefix.conf").read_text()
    return text.replace("/eu-west", prefix).replace("https://dwcp", upstream_url)


@contextlib.asynccontextmanager
async def fleet_nginx(folder, node_ports, certificate):
    """As `nginx`, with `fleet_config`, before nodes without TLS."""
    port = free_port()
    text = fleet_config(folder / "nginx.pid", port, node_ports, certificate)
    columns = "$msec $status $request_time $upstream_addr $uri"
    access_log = (
        f"log_format timed '{columns}'; access_log {folder}/nginx.log timed flush=1s buffer=64k;"
    )
    text = text.replace("access_log off;", access_log)
    async with _running(folder, text.replace("proxy_pass https:", "proxy_pass http:")):
        yield f"https://{LOOPBACK}:{port}"


def fleet_config(pid_path, port, node_ports, certificate):
    """Return our nginx.conf; ca.pem and the key lie beside the certificate."""
    text = (DEPLOYED / "nginx.conf").read_text()
    for theirs, ours in {
        "user www-data;": "",
        "worker_processes auto": "worker_processes 1",
        "/run/nginx.pid": str(pid_path),
        "/var/log/nginx/error.log": str(pid_path.with_suffix(".errors")),
        "http {": "\n".join(["http {", *_temp_paths(pid_path.parent)]),
        "10.0.1.1:6066": f"{LOOPBACK}:{node_ports[0]}",
        "10.0.1.2:6066": f"{LOOPBACK}:{node_ports[1]}",
        "listen 443": f"listen {LOOPBACK}:{port}",
        "/etc/dwcp/proxy": str(certificate.with_suffix("")),
        "/etc/dwcp/ca": str(certificate.with_name("ca")),
        "eu.example.com": "localhost",
    }.items():
        assert theirs in text
        text = text.replace(theirs, ours)
    return text


@contextlib.asynccontextmanager
async def _running(folder, text):
    program, config = nginx_program(), folder / "nginx.conf"
    config.write_text(text)
    options = ["-e", "stderr", "-g", "daemon off; master_process off;"]
    process = await asyncio.create_subprocess_exec(program, "-c", config, *options)
    try:
        await until((folder / "nginx.pid").exists, 60, "nginx")  # it listens by then
        yield
    finally:
        if process.returncode is None:
            process.kill()
        await process.wait()


def nginx_program():
    program = shutil.which("nginx", path=f"{os.environ['PATH']}:/usr/sbin")
    if program is None or not SHIPPED.exists():
        pytest.skip("Debian's nginx is not installed")
    return program


def _temp_paths(folder):
    return [f"{kind}_temp_path {folder / kind};" for kind in _BUFFERS]


def _config(folder, port, locations):
    """Change only where it listens and writes."""
    site = _temp_paths(folder)
    site.append(f"server {{ listen {LOOPBACK}:{port}; {locations} }}")
    text = SHIPPED.read_text()
    for directive, replacement in {
        "user ": "",
        "pid ": f"pid {folder / 'nginx.pid'};",
        "error_log ": "error_log stderr;",
        "access_log ": "access_log off;",
        "include /etc/nginx/conf.d/": "",
        "include /etc/nginx/sites-enabled/": "\n".join(site),
    }.items():
        text, count = re.subn(rf"(?m)^\s*{directive}.*$", replacement, text)
        assert count, f"{SHIPPED} has no `{directive}`"
    return text
