"""A private socket is found by its path also where the file system cannot hold it, and admits nobody else."""

import errno
import os
import shutil
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor, wait
from pathlib import Path

import pytest

from cluster.base.private_socket import (
    connect_privately,
    finding_address,
    is_intruder,
    listen_privately,
)

NOBODY = 65534
needs_root = pytest.mark.skipif(os.geteuid() != 0, reason="only root can act as another user")


def refuse_mode(*_):
    raise OSError(errno.EINVAL, "Invalid argument")


@pytest.fixture(
    params=[Path.chmod, refuse_mode, lambda *_: None], ids=["set", "refused", "ignored"]
)
def path(request, tmp_path, monkeypatch):
    """A long path, on a file system that treats the mode of a socket in one of three ways."""
    monkeypatch.setattr(Path, "chmod", request.param)
    directory = tmp_path / ("long" * 40)
    directory.mkdir()
    return directory / "admin.sock"


def test_the_socket_is_reached_for_as_long_as_it_listens(path):
    for _ in range(2):
        with listen_privately(path) as listener, connect_privately(path, 60) as client:
            accepted, _ = listener.accept()
            with accepted:
                assert not is_intruder(accepted)
                client.sendall(b"hello")
                assert accepted.recv(5) == b"hello"
        assert not path.is_socket() or path.stat().st_mode & 0o777 == 0o600
        with pytest.raises(ConnectionRefusedError):
            connect_privately(path, 60)


@pytest.fixture
def pointer(tmp_path, monkeypatch):
    """The path of a socket that will be in the abstract namespace."""
    monkeypatch.setattr(Path, "chmod", refuse_mode)
    return tmp_path / "admin.sock"


def test_a_copy_of_the_directory_does_not_lead_to_the_original(pointer):
    copy = pointer.parent / "copy" / pointer.name
    copy.parent.mkdir()
    with listen_privately(pointer):
        shutil.copyfile(pointer, copy)
        with pytest.raises(ConnectionRefusedError):
            connect_privately(copy, 60)


def test_a_client_waits_while_the_backlog_is_full(pointer):
    with listen_privately(pointer) as listener, ThreadPoolExecutor(1) as pool:
        listener.listen(0)
        with connect_privately(pointer, 60):
            second = pool.submit(connect_privately, pointer, 60)
            assert not wait([second], timeout=0.2).done
            listener.accept()[0].close()
            second.result().close()


def run_as_nobody(statements, pointer):
    """Starts a process that runs the statements with `sock` and `name`, and waits until it has done so."""
    with finding_address(pointer) as address:
        script = (
            f"import os, socket; os.setuid({NOBODY}); sock, name = socket.socket(socket.AF_UNIX), {address.name!r}\n"
            f"{statements}; print(flush=True); os.read(0, 1)"
        )
    process = subprocess.Popen(
        [sys.executable, "-c", script], stdin=subprocess.PIPE, stdout=subprocess.PIPE
    )
    assert process.stdout.readline()
    return process


@needs_root
def test_another_user_is_an_intruder(pointer):
    with listen_privately(pointer) as listener, run_as_nobody("sock.connect(name)", pointer):
        accepted, _ = listener.accept()
        with accepted:
            assert is_intruder(accepted)


@needs_root
def test_another_user_cannot_take_the_place_of_a_process_that_has_ended(pointer):
    listen_privately(pointer).close()
    with run_as_nobody("sock.bind(name); sock.listen()", pointer):
        with pytest.raises(ConnectionRefusedError, match="another user"):
            connect_privately(pointer, 60)
