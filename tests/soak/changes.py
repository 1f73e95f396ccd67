"""Changes that an operator makes to a serving store. Each raises an error unless it has taken effect."""

import subprocess
import tempfile
from pathlib import Path

from cli.client import send_request
from cli.demo.local_cluster import CODE
from cluster.admin.api.layout_plan import ChangeCode
from cluster.admin.api.rotation import GetSecretsStatus
from cluster.state.durable_files import write_private
from storectl.__main__ import STORECTL_COMMAND

_OTHER_CODE = "2+1"  # it takes as much space as 4+2, so disk use stays comparable
_ROTATION_SECONDS = 300


def change_code_and_back(cluster, drive):
    """Has all objects rewritten with a narrower code, and then with the original one."""
    for code in _OTHER_CODE, CODE:
        # After moves, two of the first three positions may be on one machine, which the operator has to accept.
        send_request(drive.node.state, ChangeCode(code, force=code == _OTHER_CODE))
        _await_code(cluster, code)


def _await_code(cluster, code):
    """Waits for the end of a change for as long as the layout changes, or the data to rewrite shrinks."""

    def progress():
        status = cluster.status()
        left_bytes = status.code_change and status.code_change.progress.left_bytes
        return status.epoch, -(left_bytes or 0)

    reached = progress()
    while cluster.wait(lambda status: (status.code, status.code_change) == (code, None)) is None:
        before, reached = reached, progress()
        assert reached > before, f"the change to {code} has stalled: {cluster.status().code_change}"


def rotate_secrets(cluster, node):
    """Replaces the master key and the certificate authority, which ends all admin tokens."""
    before = _fingerprints(cluster)
    with tempfile.TemporaryDirectory(dir=node.root) as directory:
        passphrase = Path(directory, "passphrase")
        write_private(passphrase, b"a passphrase for the soak")
        rotation = subprocess.run(
            [*STORECTL_COMMAND, "cluster", "rotate", "master-key", "authority", "--yes",
             "--backup", f"{directory}/backup", "--passphrase-file", str(passphrase), "--state", str(node.state)],
            check=False, stdin=subprocess.DEVNULL, capture_output=True, text=True, timeout=_ROTATION_SECONDS,
        )  # fmt: skip
    assert rotation.returncode == 0, rotation.stderr
    assert before.isdisjoint(_fingerprints(cluster)), "a node still uses a former secret"


def _fingerprints(cluster):
    return {
        secret.fingerprint
        for node in cluster.nodes
        for secret in send_request(node.state, GetSecretsStatus()).secrets
    }
