"""Debian's nginx with the settings that it ships with, and a bare `proxy_pass`."""

import asyncio
import contextlib
import os
import re
import shutil
from pathlib import Path

import pytest

from connectors.embedded.host import LOOPBACK, free_port
from tests.harness.waiting import until

SHIPPED = Path("/etc/nginx/nginx.conf")
_BUFFERS = ("client_body", "proxy", "fastcgi", "uwsgi", "scgi")


@contextlib.asynccontextmanager
async def nginx(folder, upstream_url):
    """Run one process on loopback, with its files in a folder, and yield its URL."""
    program = nginx_program()
    port, config = free_port(), folder / "nginx.conf"
    config.write_text(_config(folder, port, upstream_url))
    options = ["-e", "stderr", "-g", "daemon off; master_process off;"]
    process = await asyncio.create_subprocess_exec(program, "-c", config, *options)
    try:
        await until((folder / "nginx.pid").exists, 60, "nginx")  # it listens by then
        yield f"http://{LOOPBACK}:{port}"
    finally:
        if process.returncode is None:
            process.kill()
        await process.wait()


def nginx_program():
    program = shutil.which("nginx", path=f"{os.environ['PATH']}:/usr/sbin")
    if program is None or not SHIPPED.exists():
        pytest.skip("Debian's nginx is not installed")
    return program


def temp_paths(folder):
    return [f"{kind}_temp_path {folder / kind};" for kind in _BUFFERS]


def _config(folder, port, upstream_url):
    """Change only where it listens and writes."""
    site = temp_paths(folder)
    site.append(
        f"server {{ listen {LOOPBACK}:{port}; location / {{ proxy_pass {upstream_url}; }} }}"
    )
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
