"""The three copies of format.json repair each other, and the guard notices a changed directory."""

import pytest
from hypothesis import given, strategies as st
from msgspec.structs import replace

from cluster.base.errors import ConfigError
from cluster.drives.drive import DriveState
from cluster.engine.local.directory_lock import DirectoryGuard, DriveLock
from cluster.engine.local.format import (  # fmt: skip
    COPIES,
    DirectoryContent,
    FormatError,
    decode_format,
    encode_format,
    inspect_directory,
    repair_format_copies,
    write_format,
)
from tests.support.drives.directories import FILES


def test_damaged_copies_are_repaired_from_an_intact_one(formed):
    (formed[0] / COPIES[0]).write_bytes(b"{}")
    (formed[0] / COPIES[2]).unlink()
    assert inspect_directory(formed[0]).content is DirectoryContent.FORMATTED
    repair_format_copies(formed[0], FILES)
    assert len({(formed[0] / name).read_bytes() for name in COPIES}) == 1


@given(st.binary(max_size=300))
def test_arbitrary_bytes_decode_to_a_format_or_raise_an_error(junk):
    with pytest.raises(FormatError):
        decode_format(junk)


def test_any_change_to_a_format_is_found(formed):
    form = inspect_directory(formed[0]).format
    data = encode_format(form)
    assert decode_format(data) == form
    for at in range(0, len(data), 7):
        damaged = bytearray(data)
        damaged[at] ^= 1
        try:
            assert decode_format(bytes(damaged)) == form
        except FormatError:
            pass
    assert decode_format(encode_format(replace(form, forming=True))).forming


def test_only_one_process_can_lock_a_drive(formed):
    lock = DriveLock(formed[0])
    with pytest.raises(ConfigError, match="in use"):
        DriveLock(formed[0])
    lock.release()
    DriveLock(formed[0]).release()


def test_the_guard_notices_another_directory_in_its_place(formed, tmp_path):
    (formed[0] / "meta.db").touch()
    guard = DirectoryGuard(formed[0], inspect_directory(formed[0]).format.drive)
    assert guard.check() is None
    formed[0].rename(tmp_path / "away")
    assert guard.check()[0] is DriveState.MISSING
    formed[0].mkdir()
    assert guard.check()[0] is DriveState.MISSING
    formed[0].rmdir()
    (tmp_path / "away").rename(formed[0])
    write_format(formed[0], inspect_directory(formed[1]).format, FILES)
    assert guard.check()[0] is DriveState.WRONG


def test_an_index_that_cannot_be_examined_makes_the_drive_faulty_and_not_missing(formed):
    guard = DirectoryGuard(formed[0], inspect_directory(formed[0]).format.drive)
    (formed[0] / "meta.db").symlink_to("meta.db")
    assert guard.check()[0] is DriveState.FAULTY
