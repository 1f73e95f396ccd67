"""Another SQLite program may open an index without losing data or hiding damage."""

import shutil
import subprocess
import sys

import apsw
import pytest

from cluster.engine.index.rows import Batch
from cluster.engine.index.sqlite import INDEX_FILE, PAGE_BYTES, Index

BODIES = {number: bytes([number]) * 3000 for number in range(1, 100)}
COUNT = "SELECT count(*) FROM body"


PROGRAM = """
import sqlite3, sys
db = sqlite3.connect(sys.argv[1], timeout=0)
with db:
    print(db.execute(sys.argv[2]).fetchall())
db.close()
"""


def look(directory, sql=COUNT):
    """Opens the index as `sqlite3 meta.db` does.

    It uses a separate process, because two copies of SQLite in one process would break each other's locks.
    """
    command = [sys.executable, "-c", PROGRAM, directory / INDEX_FILE, sql]
    return subprocess.run(command, check=True, capture_output=True, text=True).stdout.strip()


def read_all(directory):
    index = Index(directory, writable=True)
    try:
        return {number: index.body(number) for number in BODIES}
    finally:
        index.checkpoint()
        index.close()


@pytest.fixture
def stopped(tmp_path):
    """The directory of an index that was closed."""
    index = Index(tmp_path, writable=True)
    index.apply(Batch(bodies=BODIES))
    index.close()
    return tmp_path


@pytest.fixture
def killed(tmp_path):
    """The directory of an index whose process was killed before a checkpoint."""
    running, directory = tmp_path / "running", tmp_path / "killed"
    running.mkdir()
    index = Index(running, writable=True)
    index.apply(Batch(bodies={1: BODIES[1]}))
    index.checkpoint()
    index.apply(Batch(bodies={n: body for n, body in BODIES.items() if n > 1}))
    directory.mkdir()
    for name in (INDEX_FILE, f"{INDEX_FILE}-wal"):
        shutil.copy(running / name, directory)
    (directory / f"{INDEX_FILE}-log").hardlink_to(directory / f"{INDEX_FILE}-wal")
    index.close()
    return directory


@pytest.fixture(params=["stopped", "killed"])
def directory(request):
    return request.getfixturevalue(request.param)


def test_no_row_is_lost_when_another_program_opens_the_index(directory):
    for _ in range(2):
        assert look(directory) == "[(99,)]"
        assert read_all(directory) == BODIES


def test_another_program_is_locked_out_while_the_drive_is_in_use(tmp_path):
    index = Index(tmp_path, writable=True)
    index.apply(Batch(bodies=BODIES))
    Index(tmp_path).close()
    with pytest.raises(subprocess.CalledProcessError) as refusal:
        look(tmp_path)
    assert "database is locked" in refusal.value.stderr
    index.apply(Batch(bodies={100: b"more"}))
    index.close()
    assert read_all(tmp_path) == BODIES


def test_the_shared_memory_file_of_an_earlier_release_is_ignored_and_removed(directory):
    stale = directory / f"{INDEX_FILE}-shm"
    stale.write_bytes(b"stale" * 8000)
    assert read_all(directory) == BODIES
    assert not stale.exists()


@pytest.mark.parametrize("change", ["DELETE FROM body WHERE id % 2", "VACUUM"])
def test_a_write_by_another_program_is_never_applied_partially(directory, change):
    """The change is either complete or absent, or else the drive reports damage."""
    look(directory)
    look(directory, change)
    try:
        found = read_all(directory)
    except apsw.Error:
        return
    assert found in (BODIES, {n: None if n % 2 else body for n, body in BODIES.items()})


def test_damage_is_still_detected_after_another_program_opened_the_index(stopped):
    read_all(stopped)
    index = Index(stopped, writable=True)
    index.checkpoint()
    index.apply(Batch(bodies={100: b"the log begins again, and has no old pages"}))
    index.close()
    path = stopped / INDEX_FILE
    data = bytearray(path.read_bytes())
    for page in range(20, len(data) // PAGE_BYTES - 5):
        data[page * PAGE_BYTES + 2000] ^= 1
    path.write_bytes(data)
    look(stopped)
    with pytest.raises(apsw.Error):
        read_all(stopped)


def test_a_recreated_index_ignores_the_previous_log(stopped):
    (stopped / INDEX_FILE).unlink()
    (stopped / f"{INDEX_FILE}-wal").unlink()
    assert set(read_all(stopped).values()) == {None}
