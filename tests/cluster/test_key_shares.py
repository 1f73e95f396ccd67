"""Shares of the master key: enough of them give it back, fewer tell nothing."""

from functools import partial
from itertools import combinations
from random import Random

import pytest

from cluster.state.key_shares import KEY_SHARE_FILE, KeyShares

KEY = bytes(range(32))


def drives(root, count=6):
    directories = []
    for number in range(count):
        directory = root / f"drive{number}"
        directory.mkdir()
        (directory / "format.json").write_text("{}")
        directories.append(directory)
    return directories


async def test_drives_keep_the_key_together(tmp_path):
    directories = drives(tmp_path)
    shares = KeyShares(lambda: directories, 4, Random(1))
    assert await shares.candidates() == []
    await shares.keep(KEY)
    kept = [(directory / KEY_SHARE_FILE).read_text() for directory in directories]
    assert all(
        (directory / KEY_SHARE_FILE).stat().st_mode & 0o077 == 0 for directory in directories
    )
    await shares.keep(KEY)
    assert [(directory / KEY_SHARE_FILE).read_text() for directory in directories] == kept
    (directories[0] / KEY_SHARE_FILE).unlink()
    (directories[1] / KEY_SHARE_FILE).write_text("{")
    assert await shares.candidates() == [KEY]
    (directories[2] / KEY_SHARE_FILE).unlink()
    assert await shares.candidates() == []
    await shares.keep(KEY)  # whoever has the key makes them whole
    assert KEY in await shares.candidates()


async def test_any_drives_that_are_enough_restore_the_key(tmp_path):
    directories = drives(tmp_path, 4)
    await KeyShares(lambda: directories, 3, Random(1)).keep(KEY)
    for count, expected in ((2, []), (3, [KEY])):
        for some in combinations(directories, count):
            assert await KeyShares(partial(list, some), 3, Random(1)).candidates() == expected


async def test_a_share_with_a_flipped_bit_is_ignored_and_replaced(tmp_path):
    directories = drives(tmp_path, 3)
    shares, file = KeyShares(lambda: directories, 2, Random(1)), directories[0] / KEY_SHARE_FILE
    await shares.keep(KEY)
    file.write_text(file.read_text().replace('"number":1', '"number":3'))
    assert await KeyShares(lambda: directories[:2], 2, Random(1)).candidates() == []
    assert await shares.candidates() == [KEY]
    await shares.keep(KEY)
    assert await KeyShares(lambda: directories[:2], 2, Random(1)).candidates() == [KEY]


async def test_another_key_takes_the_place_of_the_old_one(tmp_path):
    directories = drives(tmp_path)
    shares = KeyShares(lambda: directories, 4, Random(1))
    await shares.keep(KEY)
    await shares.keep(b"n" * 32)
    assert set(await shares.candidates()) == {b"n" * 32}


@pytest.mark.parametrize(("count", "least"), [(1, 1), (2, 4)])
async def test_too_few_drives_get_no_share(tmp_path, count, least):
    directories = drives(tmp_path, count)
    await KeyShares(lambda: directories, least, Random(1)).keep(KEY)
    assert not any((directory / KEY_SHARE_FILE).exists() for directory in directories)


async def test_a_directory_that_is_not_mounted_gets_none(tmp_path):
    directories = drives(tmp_path)
    (directories[3] / "format.json").unlink()
    await KeyShares(lambda: directories, 4, Random(1)).keep(KEY)
    assert not (directories[3] / KEY_SHARE_FILE).exists()
