"""Follows the guide's recipe for a copy off the site into MinIO, and restores from it after the loss of both stores."""

import os
import random
import re
import shutil
import socket
import subprocess
import sys
import tempfile
from contextlib import closing
from pathlib import Path

import pytest

from tests.e2e.migrate.whole_store import (
    History,
    copy_store,
    list_runs,
    new_store,
    read_objects,
    read_store,
    restore,
)
from tests.support.docs.code_blocks import ROOT, blocks_of
from tests.support.e2e.node import running_node
from tests.support.migrate.stores import connect
from tests.support.minio.server import running_minio
from tests.support.programs import require

pytestmark = pytest.mark.interop
PROGRAMS = Path(sys.executable).parent
_, SETTINGS = blocks_of("back-up-objects", "ini")
*_, INIT, RESTORE = blocks_of("back-up-objects", "sh")
UNIT = (ROOT / "deploy/storectl-backup-offsite.service").read_text()
JOB = UNIT.replace("$$", "$").replace("\\\\", "\\")
STEPS = re.findall(r"(?m)^ExecStart=(.*)", JOB)
LAST_STEPS = re.findall(r"(?m)^ExecStopPost=(.*)", JOB)
SECRET = b"the plans for next year"
# Kills restic while it waits for its input, and holds a lock.
INTERRUPTED_COPY = """set -a; . /etc/storectl/offsite.env
mkfifo /etc/storectl/input
restic backup --stdin <>/etc/storectl/input &
until restic list locks --no-lock --quiet | grep -q .; do kill -0 $!; done
kill -KILL $!; wait; rm /etc/storectl/input"""


def run_job(backup, shell):
    """Runs the commands of the unit in their order, and takes the part of systemd."""

    def run(step):
        return shell(f"set -a; . /etc/storectl/offsite.env; RUNTIME_DIRECTORY={runtime}; {step}")

    with tempfile.TemporaryDirectory() as runtime:
        try:
            for step in STEPS:
                if step.startswith("/bin/systemctl stop"):
                    assert backup.stop() == 0
                elif not step.startswith("/bin/systemctl is-active"):
                    run(step)
        finally:
            for step in LAST_STEPS:
                if "start" in run(re.sub(r"(/bin/)?systemctl", "echo", step)):
                    backup.start()


def test_everything_returns_after_the_loss_of_both_stores(tmp_path):
    require("restic")
    site = tmp_path / "site"
    configuration = site / "etc"

    def localize(text):
        for theirs, ours in (
            ("/etc/storectl", configuration),
            ("/var/lib/storectl", backup.state),
            ("/mnt", backup.root),
            ("/usr/local/bin", PROGRAMS),
            ("backup1", socket.gethostname()),
            ("https://s3.example.net", minio.endpoint),
            ("offsite-key", minio.access_key),
            ("offsite-secret", minio.secret_key),
        ):
            text = text.replace(theirs, str(ours))
        return text

    def shell(script):
        cache = {"RESTIC_CACHE_DIR": str(site / "cache")}
        command = ["sh", "-ec", localize(script)]
        return subprocess.check_output(command, env=os.environ | cache, text=True)

    def write_settings(settings=SETTINGS):
        configuration.mkdir(parents=True, exist_ok=True)
        (configuration / "offsite.env").write_text(localize(settings))

    with (
        running_minio(tmp_path / "minio") as minio,
        running_node(site / "backup", drives=2, is_backed_up=True, stays_quiet=True) as backup,
    ):
        write_settings()
        shell(INIT)
        with new_store(site / "store") as store, closing(History(store, random.Random(1))) as past:
            past.begin()
            s3 = past.clients["root"]
            s3.create_bucket(Bucket="plans")
            s3.put_object(Bucket="plans", Key="deleted", Body=SECRET)
            copy_store(store, backup)
            (first_run,) = list_runs(backup, "plans")
            s3.delete_object(Bucket="plans", Key="deleted")
            s3.put_object(Bucket="plans", Key="large", Body=random.randbytes(1 << 20))
            past.advance(40)
            copy_store(store, backup)
            original = read_store(store, past.pairs)
        write_settings(SETTINGS.replace(" /mnt/drive2", ""))
        with pytest.raises(subprocess.CalledProcessError) as refused:
            run_job(backup, shell)
        assert "2 drives, but DIRECTORIES has only 1" in refused.value.output
        write_settings()
        shell(INTERRUPTED_COPY)
        run_job(backup, shell)
        assert backup.stop() == 0
        with pytest.raises(subprocess.CalledProcessError, match="cluster status"):
            run_job(backup, shell)
        assert backup.process is None, "the job has started a node that the operator had stopped"
        shutil.rmtree(site)

        with closing(connect(minio)) as offsite:
            assert not any(SECRET in data for data in read_objects(offsite, "offsite").values())
        write_settings()
        shell(RESTORE)
        backup.start()
        with new_store(site / "new") as new, closing(connect(new)) as s3:
            restore(backup, new)
            assert read_store(new, past.pairs) == original
            restore(backup, new, "plans", "--run", first_run)
            assert read_objects(s3, "plans")["deleted"] == SECRET
