"""A private socket is found by its path also where the file system cannot hold it, and admits nobody else."""

import errno
import os
import shutil
import subprocess
import sys
import tempfile
from concurrent.futures import ThreadPoolExecutor, wait
from pathlib import Path

import pytest

from cluster.base.errors import ConfigError
from cluster.base.private_socket import (
    connect_privately,
    listen_privately,
    remove_private_socket,
)

NOBODY = 65534
needs_root = pytest.mark.skipif(os.geteuid() != 0, reason="only root can act as another user")


def refuse_mode(*_):
    raise OSError(errno.EINVAL, "Invalid argument")


@pytest.fixture(autouse=True)
def temporary(monkeypatch):
    """The parent of the private directories, which every user can write to, like /tmp."""
    with tempfile.TemporaryDirectory() as name:
        Path(name).chmod(0o1777)
        monkeypatch.setenv("RUNTIME_DIRECTORY", name)
        yield Path(name)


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
                client.sendall(b"hello")
                assert accepted.recv(5) == b"hello"
        assert not path.is_socket() or path.stat().st_mode & 0o777 == 0o600
        with pytest.raises(ConnectionRefusedError):
            connect_privately(path, 60)


@pytest.fixture
def pointer(tmp_path, monkeypatch):
    """The path of a socket that will be in a temporary directory."""
    monkeypatch.setattr(Path, "chmod", refuse_mode)
    return tmp_path / "admin.sock"


def test_a_copy_of_the_directory_does_not_lead_to_the_original(pointer):
    copy = pointer.parent / "copy" / pointer.name
    copy.parent.mkdir()
    with listen_privately(pointer):
        shutil.copyfile(pointer, copy)
        with pytest.raises(FileNotFoundError):
            connect_privately(copy, 60)
        listen_privately(copy).close()
        connect_privately(pointer, 60).close()


def test_restarts_and_a_stop_leave_nothing_behind(pointer, temporary):
    for _ in range(3):
        listen_privately(pointer).close()
    assert len(list(temporary.iterdir())) == 1
    remove_private_socket(pointer)
    assert not pointer.exists()
    assert not list(temporary.iterdir())


def test_the_file_of_an_earlier_version_is_replaced(pointer):
    pointer.write_text('{"token": "0123456789abcdef", "user": 0}')
    with listen_privately(pointer):
        connect_privately(pointer, 60).close()


def test_without_a_temporary_directory_the_error_names_the_way_out(pointer, monkeypatch):
    monkeypatch.setenv("RUNTIME_DIRECTORY", str(pointer.with_name("absent")))
    with pytest.raises(ConfigError, match="Set TMPDIR"):
        listen_privately(pointer)


def test_the_socket_has_no_name_in_the_abstract_namespace(pointer):
    """Every process of the network namespace could connect there, also from a container without the volume."""
    with listen_privately(pointer) as listener:
        assert isinstance(listener.getsockname(), str)


def test_a_client_waits_while_the_backlog_is_full(pointer):
    with listen_privately(pointer) as listener, ThreadPoolExecutor(1) as pool:
        listener.listen(0)
        with connect_privately(pointer, 60):
            second = pool.submit(connect_privately, pointer, 60)
            assert not wait([second], timeout=0.2).done
            listener.accept()[0].close()
            second.result().close()


@needs_root
def test_another_user_cannot_connect(pointer, temporary):
    with listen_privately(pointer):
        [target] = temporary.glob("*/*.sock")
        script = f"import os, socket; os.setuid({NOBODY}); socket.socket(socket.AF_UNIX).connect({str(target)!r})"
        done = subprocess.run([sys.executable, "-c", script], capture_output=True, check=False)
    assert b"PermissionError" in done.stderr


@needs_root
def test_another_user_cannot_take_the_place_of_a_process_that_has_ended(pointer, temporary):
    with listen_privately(pointer):
        [directory] = temporary.iterdir()
        os.chown(directory, NOBODY, NOBODY)  # as if that user had created it anew, with a socket
        with pytest.raises(ConnectionRefusedError, match="another user"):
            connect_privately(pointer, 60)
