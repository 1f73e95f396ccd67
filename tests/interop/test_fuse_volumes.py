"""A node keeps its whole store on real FUSE mounts that lack sockets, modes, owners or links. It needs root."""

import json
import os
import signal
import subprocess
import sys
from contextlib import closing, contextmanager
from pathlib import Path

import pytest

from cluster.state.directory import SOCKET
from tests.support.e2e.client import Client, ask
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
    "cached": ["-o", "kernel_cache,attr_timeout=600"],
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


@contextmanager
def two_nodes(tmp_path, first_is_behind_fuse):
    """Yields a running node with a bucket, and a second one that reaches its directories by the other way."""
    with through_bindfs(tmp_path, "cached") as volume:
        roots = [tmp_path / "export", volume]
        if first_is_behind_fuse:
            roots.reverse()
        first, second = (NodeProcess(root, 1, "access-key", "a-secret-key") for root in roots)
        first.start()
        second.starts = 10  # for a log of its own
        try:
            assert ask(first, "PUT", "/bucket")[0] == 200
            yield first, second
        finally:
            for node in first, second:
                if node.process:
                    node.kill()


@pytest.mark.parametrize("first_is_behind_fuse", [False, True])
def test_a_second_node_is_refused_even_if_the_first_is_paused(tmp_path, first_is_behind_fuse):
    with two_nodes(tmp_path, first_is_behind_fuse) as (first, second):
        endpoint_file = tmp_path / "export/state/endpoint.json"
        endpoint = endpoint_file.read_text()
        first.process.send_signal(signal.SIGSTOP)
        second.start(wait=False)
        assert second.wait_stopped() != 0
        assert "in use by another storectl process" in second.log.read_text()
        first.process.send_signal(signal.SIGCONT)
        endpoint_file.write_text(endpoint)  # `start` has removed it
        assert first.status()
        assert ask(first, "PUT", "/bucket/key", b"first")[0] == 200


@pytest.mark.parametrize("first_is_behind_fuse", [False, True])
def test_a_node_in_another_container_displaces_the_first(tmp_path, first_is_behind_fuse):
    with two_nodes(tmp_path, first_is_behind_fuse) as (first, second):
        assert ask(first, "PUT", "/bucket/before", b"first")[0] == 200
        second.wrapper = (require("unshare"), "--pid", "--kill-child", "--mount-proc")
        with closing(Client(first.endpoint, first.access_key, first.secret_key)) as displaced:
            second.start()
            assert ask(second, "PUT", "/bucket/key", b"second")[0] == 200
            assert displaced.ask("PUT", "/bucket/key", b"first")[0] == 503
        first.wait_logged("taken over by another storectl process")
        assert ask(second, "PUT", "/bucket/after", b"second")[0] == 200
        assert ask(second, "GET", "/bucket/before") == (200, b"first")
        assert ask(second, "GET", "/bucket/key") == (200, b"second")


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
