"""Renders the Helm chart, and runs its pods as processes in place of a kubelet."""

import asyncio
import base64
import contextlib
import json
import os
import re
import shutil
import subprocess
import sys
import urllib.request
from pathlib import Path

import pytest
import yaml

from dwcp.client.http import NodeAccess, get_json
from schemas.addresses import join_address
from tests.harness.mirror_run import MirrorRun
from tests.harness.repository import ROOT

CHART = ROOT / "deploy/helm/dwcp"
REGION_VALUES = yaml.safe_load((CHART.parent / "region.yaml").read_text())
TOKENS = {"DWCP_READ_TOKEN": "r" * 32, "DWCP_WRITE_TOKEN": "w" * 32, "DWCP_SERVICE_TOKEN": "s" * 32}


def helm(*words, values, kubernetes="1.31.0"):
    if shutil.which("helm") is None:
        pytest.skip("there is no helm")
    command = ["helm", *words, CHART, "--namespace=kafka", "--values=-"]
    if "install" not in words:
        command.append(f"--kube-version={kubernetes}")
    text = json.dumps({"image": "dwcp-node"} | values)
    return subprocess.run(command, input=text, capture_output=True, text=True, check=False)


def render(values, **options):
    """Return the manifests of the release `dr`, by kind and name."""
    done = helm("template", "dr", values=values, **options)
    assert done.returncode == 0, done.stderr
    return {(m["kind"], m["metadata"]["name"]): m for m in yaml.safe_load_all(done.stdout)}


def config_secret(manifests):
    """Return the name of the chart's own Secret, and the text of its files."""
    ((name, files),) = ((key[1], m["data"]) for key, m in manifests.items() if key[0] == "Secret")
    return name, {key: base64.b64decode(data).decode() for key, data in files.items()}


class Pod:
    """A pod whose volumes are below `folder`, and whose addresses are loopback.

    `secrets` has the text of the user's Secrets, by name and key. With an `address` of its own, the
    pod listens as the chart says, so that is only for a network namespace.
    """

    def __init__(self, manifests, index, folder, secrets, address=None):
        self._address = address
        spec = manifests["StatefulSet", "dr"]["spec"]["template"]["spec"]
        (self._container,) = spec["containers"]
        self._name = f"dr-{index}"
        self._folder = folder / self._name
        self.ports = {port["name"]: port["containerPort"] for port in self._container["ports"]}
        name, files = config_secret(manifests)
        self._secrets = secrets | {
            "dwcp-tokens": TOKENS,
            name: {key: self._local(text) for key, text in files.items()},
        }
        volumes = {volume["name"]: volume for volume in spec["volumes"]}
        for mount in self._container["volumeMounts"]:
            path = Path(self._local(mount["mountPath"]))
            path.mkdir(parents=True)
            if secret := volumes[mount["name"]].get("secret"):
                for key, text in self._secrets[secret["secretName"]].items():
                    (path / key).write_text(text)
                    (path / key).chmod(secret["defaultMode"])
        self._environment = {
            "PATH": f"{Path(sys.executable).parent}:{os.defpath}",
            "HOME": str(self._folder),
            **{variable["name"]: self._value(variable) for variable in self._container["env"]},
        }

    def _local(self, text):
        paths = "|".join(mount["mountPath"] for mount in self._container["volumeMounts"])
        text = re.sub(paths, lambda path: f"{self._folder}{path[0]}", text)
        return text if self._address else re.sub(r"(?<=')\*(?='|:\d)", "127.0.0.1", text)

    def _value(self, variable):
        match variable:
            case {"valueFrom": {"fieldRef": {"fieldPath": "metadata.name"}}}:
                return self._name
            case {"valueFrom": {"fieldRef": {"fieldPath": "status.podIP"}}}:
                return self._address or "127.0.0.1"
            case {"valueFrom": {"secretKeyRef": {"name": name, "key": key}}}:
                return self._secrets[name][key]
        return self._local(variable["value"])

    @contextlib.contextmanager
    def running(self):
        """Start the container's command; it must end well on SIGTERM."""
        command = [*map(self._local, self._container["command"] + self._container["args"])]
        log_path = self._folder / "log"
        with (
            log_path.open("wb") as log,
            subprocess.Popen(
                command, stderr=log, env=self._environment, cwd=self._folder
            ) as process,
        ):
            self.run = MirrorRun(process, self.ports["http"], log_path)
            try:
                yield
            finally:
                process.terminate()
                with contextlib.suppress(subprocess.TimeoutExpired):
                    process.wait(60)
                process.kill()
                sys.stderr.write(log_path.read_text())
        assert process.returncode == 0

    def passes(self, name):
        """Make one attempt of a probe, as a kubelet does."""
        probe = self._container[name]
        request = probe["httpGet"]
        address = join_address(self._address or "127.0.0.1", self.ports[request["port"]])
        url = f"{request['scheme']}://{address}{request['path']}"
        with (
            contextlib.suppress(OSError),
            urllib.request.urlopen(url, timeout=probe["timeoutSeconds"]),  # noqa: S310 - loopback
        ):
            return True
        return False

    def is_ready(self):
        return self.passes("readinessProbe")

    def status(self):
        access = NodeAccess(token=TOKENS["DWCP_READ_TOKEN"])
        return asyncio.run(get_json(self.run.url, "/status", access))

    def succeeds(self, line):
        """Run a command as `kubectl exec` does."""
        return subprocess.run(line.split(), env=self._environment, check=False).returncode == 0
