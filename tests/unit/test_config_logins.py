"""Slips in logins and secrets of a node's configuration are named, and no secret is shown."""

import pytest
import yaml
from click.testing import CliRunner

from dwcp.cli import main
from tests.harness.certs import Certificates

USER = "u:s3cret"
LOGIN = {"username": "dwcp", "password": {"env": "PASSWORD"}}


@pytest.fixture
def run(tmp_path):
    def invoke(command, settings):
        path = tmp_path / "region.yaml"
        path.write_text(yaml.safe_dump({"region": "eu-west", **settings}))
        result = CliRunner().invoke(main, ["config", command, str(path)])
        assert "s3cret" not in result.output
        return result.exit_code, " ".join(result.output.split())

    return invoke


def kafka(**client):
    return {"kafka": {"bootstrap": "k:1", "client": client}}


@pytest.mark.parametrize(
    ("settings", "remedy"),
    [
        ({"kafka": {"client": LOGIN | {"security_protocol": "SASL_SSL"}}}, "a login is set"),
        ({"kafka": {"bootstrap": None, "client": {"security_protocol": "SSL"}}}, "no brokers"),
        (kafka(**LOGIN), "`username` needs SASL_SSL or SASL_PLAINTEXT"),
        (kafka(sasl_mechanism="GSSAPI"), "`sasl_mechanism` needs SASL_SSL or SASL_PLAINTEXT"),
        (kafka(ca="ca.pem"), "`ca` needs SSL or SASL_SSL"),
        (kafka(password=USER), "write `{env: NAME}` or `{file: PATH}`"),
        (kafka(keystore={"password": "s3cret"}), "write `{env: NAME}` or `{file: PATH}`"),
        ({"web": {"write_token": "s3cret"}}, "write `{env: NAME}` or `{file: PATH}`"),
        ({"web": {"tls": True}}, "this is a section"),
        ({"web": {"regions": {"us-east": f"http://{USER}@10.0.0.1:1"}}}, "credentials"),
        ({"web": {"regions": {"us-east": "http://10.0.0.1/?token=s3cret"}}}, "credentials"),
        ({"web": {"advertise": f"http://{USER}/s3cret@10.0.0.1:1"}}, "credentials"),
        ({"web": {"demo": f"http://{USER}@10.0.0.1:1"}}, "credentials"),
        ({"web": {"regoins": {"us-east": f"http://{USER}@10.0.0.1:1"}}}, "regions"),
        ({"kafka": {"bootstrap": "u:s3cret@k:1"}}, "kafka.bootstrap"),
        ({"peers": {"us-east": "u:s3cret@k:1"}}, "peers.us-east"),
    ],
)
@pytest.mark.parametrize("command", ["check", "show"])
def test_a_slip_is_refused_with_its_remedy(run, command, settings, remedy):
    exit_code, output = run(command, settings)

    assert exit_code == 3
    assert remedy in output


@pytest.mark.parametrize(("mode", "is_open"), [(0o644, True), (0o640, False), (0o600, False)])
def test_check_warns_of_secrets_that_every_user_can_read(run, tmp_path, mode, is_open):
    files, password = Certificates(tmp_path).files("eu-west"), tmp_path / "password"
    password.write_text("s3cret")
    for path in (files.key, files.cert, password):
        path.chmod(mode)
    client = {"cert": str(files.cert), "key": str(files.key), "password": {"file": str(password)}}

    exit_code, output = run("check", kafka(security_protocol="SASL_SSL", username="u", **client))

    assert exit_code == 0
    assert output.count("chmod") == 2 * is_open


def test_tls_without_brokers_gets_a_warning(run):
    exit_code, output = run(
        "check", {"data_dir": "/data", "kafka": {"client": {"security_protocol": "SSL"}}}
    )

    assert exit_code == 0
    assert "--bootstrap" in output
