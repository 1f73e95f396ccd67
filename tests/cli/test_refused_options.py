"""Options that a command refuses before it reaches a node or a drive."""

import subprocess

import pytest
from click.testing import CliRunner

from cli import exits
from cli.main import main
from storectl.__main__ import STORECTL_COMMAND


@pytest.mark.parametrize(
    "command",
    [
        "target add hook webhook https://host/ --trust PEM",
        "remote add far https://host --access-key key --secret-file PEM --trust PEM",
        "oidc set sso --issuer https://host --issuer-ca-file PEM",
    ],
)
def test_a_private_key_among_trusted_certificates_is_not_sent(tmp_path, command):
    pem = tmp_path / "both.pem"
    labels = "CERTIFICATE", "EC PRIVATE KEY"
    pem.write_text("".join(f"-----BEGIN {label}-----AAAA-----END {label}-----" for label in labels))
    words = [str(pem) if word == "PEM" else word for word in command.split()]
    result = CliRunner().invoke(main, [*words, f"--state={tmp_path}"])
    assert result.exit_code == exits.CONFIG
    assert "and no key" in result.output


@pytest.mark.long
def test_a_new_node_with_a_token_but_no_seed_forms_no_store_of_its_own(tmp_path):
    (drive := tmp_path / "drive").mkdir()
    (tmp_path / "token").write_text("token")
    flags = [f"--drives={drive}", f"--state={tmp_path}/state", f"--token-file={tmp_path}/token"]
    command = [*STORECTL_COMMAND, "node", "start", "--listen=127.0.0.1:0", *flags]
    done = subprocess.run(command, capture_output=True, text=True, timeout=60, check=False)
    assert done.returncode == exits.CONFIG
    assert "--seed" in done.stderr
    assert list(drive.iterdir()) == []
