"""The commands of docs/kubernetes.md, as dry runs of the real `helm` and `kubectl`."""

import os
import shutil
import subprocess

import pytest
import yaml

from connectors.embedded.host import free_port
from dwcp.certs.authority import Authority
from tests.harness.chart import TOKENS
from tests.harness.markdown import shell_blocks
from tests.harness.repository import ROOT

DRY_RUNS = """
kubectl() { echo ---; command kubectl "$@" --dry-run=client --output=yaml; }
helm() { command helm "$@" --dry-run=client | sed -n '/^---/,/^NOTES:/{/^NOTES:/!p}'; }
"""


def dry_run(script, folder):
    """Return the manifests that a script would create. Its cluster is a port where none listens."""
    if not (shutil.which("helm") and shutil.which("kubectl")):
        pytest.skip("there is no helm or no kubectl")
    kubeconfig = {
        "clusters": [{"name": "none", "cluster": {"server": f"http://127.0.0.1:{free_port()}"}}],
        "contexts": [{"name": "none", "context": {"cluster": "none"}}],
        "current-context": "none",
    }
    (folder / "kubeconfig").write_text(yaml.safe_dump(kubeconfig))
    variables = {"HOME": str(folder), "KUBECONFIG": "kubeconfig", "IMAGE": "dwcp-node"}
    done = subprocess.run(
        ["/bin/bash", "-e", "-o", "pipefail", "-c", DRY_RUNS + script],
        cwd=folder,
        env=variables | {"PATH": os.environ["PATH"]},
        capture_output=True,
        text=True,
        check=False,
    )
    assert done.returncode == 0, done.stderr
    return [*filter(None, yaml.safe_load_all(done.stdout))]


@pytest.mark.parametrize("section", ["A region's nodes", "The mirror alone"])
def test_the_guide_s_commands_make_the_secrets_that_the_pods_use(section, tmp_path):
    (_, store_tokens), *installs = shell_blocks((ROOT / "docs/kubernetes.md").read_text())
    authority = Authority(tmp_path / "certs")
    authority.init("novacron")
    authority.issue("eu-west")
    (tmp_path / "mm2.properties").write_text("clusters = eu-west, us-east\n")
    (tmp_path / "deploy").symlink_to(ROOT / "deploy")

    manifests = dry_run(store_tokens + dict(installs)[section], tmp_path)

    secrets = {m["metadata"]["name"]: {*m["data"]} for m in manifests if m["kind"] == "Secret"}
    (pod,) = (m["spec"]["template"]["spec"] for m in manifests if m["kind"] == "StatefulSet")
    mounted = {volume["secret"]["secretName"] for volume in pod["volumes"] if "secret" in volume}
    assert secrets.pop("dwcp-tokens") == {*TOKENS}
    assert mounted - {"dwcp-tokens"} == {*secrets}
    if "dwcp-link" in mounted:
        assert secrets["dwcp-link"] == {"ca.pem", "tls.crt", "tls.key"}
