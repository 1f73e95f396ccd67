"""Follows docs/how-to/back-up-objects.md, with its commands and its systemd units as they are written."""

import os
import re
import subprocess
import sys
from contextlib import closing
from pathlib import Path

import pytest

from tests.e2e.migrate.whole_store import add_application, new_store, read_store, signed_by
from tests.support.docs.code_blocks import ROOT, blocks_of
from tests.support.migrate.stores import connect
from tests.support.programs import require

pytestmark = [pytest.mark.e2e, pytest.mark.long]
PROGRAMS = Path(sys.executable).parent
KEYS, _ = blocks_of("back-up-objects", "ini")
FOLDER, RESTORE, ACCEPT, BACK_UP, *_ = blocks_of("back-up-objects", "sh")
CONFIRMED = " --yes --env-file /etc/storectl/backup.env"
# The guide of version 2.1 has exchanged the sides.
OLD_RESTORE = """. /etc/storectl/backup.env
env STORECTL_SOURCE_ACCESS_KEY="$STORECTL_ACCESS_KEY" STORECTL_SOURCE_SECRET_KEY="$STORECTL_SECRET_KEY" \\
    STORECTL_ACCESS_KEY="$STORECTL_SOURCE_ACCESS_KEY" STORECTL_SECRET_KEY="$STORECTL_SOURCE_SECRET_KEY" \\
    storectl migrate https://backup.example.com https://store.example.com --whole-store --delete"""
JOB = (ROOT / "deploy/storectl-backup.service").read_text()
NIGHTLY = re.sub(r"(?s).*EnvironmentFile=(.*?)\nExecStart=/usr/local/bin/", r"set -a; . \1\n", JOB)


@pytest.mark.parametrize(
    "restoring", [RESTORE.strip() + CONFIRMED, OLD_RESTORE], ids=["now", "2.1"]
)
def test_the_commands_back_up_and_restore_a_store(tmp_path, restoring):
    def follow(script, store):
        keys = KEYS
        for name, node in ("store", store), ("backup", backup):
            keys = keys.replace(f"{name}-root", node.access_key)
            keys = keys.replace(f"{name}-secret", node.secret_key)
            script = script.replace(f"https://{name}.example.com", node.endpoint)
        (tmp_path / "backup.env").write_text(keys)
        script = script.replace("/etc/storectl", str(tmp_path))
        path = {"PATH": f"{PROGRAMS}:{os.environ['PATH']}"}
        return subprocess.run(["sh", "-ec", script], env=os.environ | path, check=False).returncode

    with new_store(tmp_path / "backup") as backup:
        with new_store(tmp_path / "old") as old:
            pair = add_application(old, "app", "sales")
            with closing(connect(signed_by(old, pair))) as s3:
                s3.create_bucket(Bucket="photos")
                assert follow(BACK_UP, old) == 0
                s3.put_object(Bucket="photos", Key="2026/a", Body=b"data")
                assert follow(NIGHTLY, old) == 0
                s3.delete_object(Bucket="photos", Key="2026/a")
                assert follow(FOLDER.strip().replace("2d", "0s") + CONFIRMED, old) == 0
                assert s3.get_object(Bucket="photos", Key="2026/a")["Body"].read() == b"data"
                assert follow(NIGHTLY, old) == 0
            original = read_store(old, [pair])
        with new_store(tmp_path / "new") as new:
            assert follow(NIGHTLY, new) == 1
            assert follow(restoring, new) == 0
            assert read_store(new, [pair]) == original
            assert follow(ACCEPT, new) == 0
            assert follow(NIGHTLY, new) == 0


def test_systemd_accepts_the_units(tmp_path):
    require("systemd-analyze")
    for unit in ROOT.glob("deploy/storectl-backup*"):
        (tmp_path / unit.name).write_text(unit.read_text().replace("/usr/local/bin", str(PROGRAMS)))
    done = subprocess.run(
        ["systemd-analyze", "verify", *tmp_path.iterdir()],
        capture_output=True,
        text=True,
        check=False,
    )
    assert (done.returncode, done.stderr) == (0, "")
