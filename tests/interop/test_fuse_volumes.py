"""A node keeps its whole store on real FUSE mounts that lack sockets, modes, owners or links. It needs root."""

import json
import os
import subprocess
import sys
from contextlib import contextmanager
from pathlib import Path

import pytest

from cluster.state.directory import SOCKET
from tests.support.e2e.node import NodeProcess
from tests.support.e2e.restarts import check_two_starts
from tests.support.programs import require

pytestmark = [pytest.mark.interop, pytest.mark.skipif(os.geteuid() != 0, reason="needs root")]
NOBODY = 65534
BINDFS_OPTIONS = {
    "modes-refused": ["--chmod-deny"],
    "modes-ignored": ["--chmod-ignore", "--perms=0777"],
    "root-squashed": [
        f"--create-for-user={NOBODY}",
        f"--create-for-group={NOBODY}",
        "--chown-deny",
    ],
    "one-owner": ["--force-user=1000", "--force-group=1000", "--chown-ignore", "--chgrp-ignore"],
    "uncached": ["-o", "direct_io"],
}


@contextmanager
def mounted(command, volume):
    volume.mkdir()
    subprocess.run([*command, volume], check=True)
    try:
        yield volume
    finally:
        subprocess.run([require("umount"), "--lazy", volume], check=True)


def through_bindfs(root, kind):
    (root / "export").mkdir()
    return mounted([require("bindfs"), *BINDFS_OPTIONS[kind], root / "export"], root / "volume")


def make_node(volume):
    return NodeProcess(volume, 1, "access-key", "a-secret-key", ("--workers=2",))


@pytest.mark.parametrize("kind", BINDFS_OPTIONS)
def test_a_store_works_on_a_shared_directory(tmp_path, kind):
    with through_bindfs(tmp_path, kind) as volume:
        check_two_starts(make_node(volume))


def test_a_store_works_on_exfat(tmp_path):
    image = tmp_path / "image"
    image.touch()
    os.truncate(image, 512 << 20)
    subprocess.run([require("mkfs.exfat"), image], check=True, capture_output=True)
    command = [require("mount"), "-t", "exfat-fuse", "-o", "loop", image]
    with mounted(command, tmp_path / "volume") as volume:
        check_two_starts(make_node(volume))


def test_other_users_get_no_answer_although_the_volume_shows_them_everything(tmp_path):
    with through_bindfs(tmp_path, "modes-ignored") as volume:
        node = make_node(volume)
        node.start()
        try:
            assert ask_as(0, node).startswith("b'HTTP/1.1 200")
            assert ask_as(NOBODY, node) == "refused\n"
        finally:
            node.stop()


def ask_as(user, node):
    """Returns the beginning of the answer that a user gets from the admin socket."""
    pointer = json.loads((node.state / SOCKET).read_text())
    [address] = Path(pointer["directory"]).iterdir()
    script = f"""
import os, socket
os.setuid({user})
sock = socket.socket(socket.AF_UNIX)
try:
    sock.connect({str(address)!r})
    sock.sendall(b"GET /api/v1/cluster/status HTTP/1.1\\r\\nHost: localhost\\r\\n\\r\\n")
    print(sock.recv(20))
except PermissionError:
    print("refused")
"""
    return subprocess.check_output([sys.executable, "-c", script], text=True, timeout=60)
