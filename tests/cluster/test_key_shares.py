"""Shares of the sealing key: enough of them give it back, fewer tell nothing."""

from functools import partial
from itertools import combinations
from random import Random

import pytest

from cluster.state.key_shares import KEY_SHARE_FILE, KeyShares

KEY = bytes(range(32))


def drives(root, count=6):
    folders = []
    for number in range(count):
        folder = root / f"drive{number}"
        folder.mkdir()
        (folder / "format.json").write_text("{}")
        folders.append(folder)
    return folders


async def test_drives_keep_the_key_together(tmp_path):
    folders = drives(tmp_path)
    shares = KeyShares(lambda: folders, 4, Random(1))
    assert await shares.candidates() == []
    await shares.keep(KEY)
    kept = [(folder / KEY_SHARE_FILE).read_text() for folder in folders]
    assert all((folder / KEY_SHARE_FILE).stat().st_mode & 0o077 == 0 for folder in folders)
    await shares.keep(KEY)
    assert [(folder / KEY_SHARE_FILE).read_text() for folder in folders] == kept
    (folders[0] / KEY_SHARE_FILE).unlink()
    (folders[1] / KEY_SHARE_FILE).write_text("{")
    assert await shares.candidates() == [KEY]
    (folders[2] / KEY_SHARE_FILE).unlink()
    assert await shares.candidates() == []
    await shares.keep(KEY)  # whoever has the key makes them whole
    assert KEY in await shares.candidates()


async def test_any_drives_that_are_enough_restore_the_key(tmp_path):
    folders = drives(tmp_path, 4)
    await KeyShares(lambda: folders, 3, Random(1)).keep(KEY)
    for count, expected in ((2, []), (3, [KEY])):
        for some in combinations(folders, count):
            assert await KeyShares(partial(list, some), 3, Random(1)).candidates() == expected


async def test_a_share_with_a_flipped_bit_is_ignored_and_replaced(tmp_path):
    folders = drives(tmp_path, 3)
    shares, file = KeyShares(lambda: folders, 2, Random(1)), folders[0] / KEY_SHARE_FILE
    await shares.keep(KEY)
    file.write_text(file.read_text().replace('"number":1', '"number":3'))
    assert await KeyShares(lambda: folders[:2], 2, Random(1)).candidates() == []
    assert await shares.candidates() == [KEY]
    await shares.keep(KEY)
    assert await KeyShares(lambda: folders[:2], 2, Random(1)).candidates() == [KEY]


async def test_another_key_takes_the_place_of_the_old_one(tmp_path):
    folders = drives(tmp_path)
    shares = KeyShares(lambda: folders, 4, Random(1))
    await shares.keep(KEY)
    await shares.keep(b"n" * 32)
    assert set(await shares.candidates()) == {b"n" * 32}


@pytest.mark.parametrize(("count", "least"), [(1, 1), (2, 4)])
async def test_too_few_drives_get_no_share(tmp_path, count, least):
    folders = drives(tmp_path, count)
    await KeyShares(lambda: folders, least, Random(1)).keep(KEY)
    assert not any((folder / KEY_SHARE_FILE).exists() for folder in folders)


async def test_a_folder_that_is_not_mounted_gets_none(tmp_path):
    folders = drives(tmp_path)
    (folders[3] / "format.json").unlink()
    await KeyShares(lambda: folders, 4, Random(1)).keep(KEY)
    assert not (folders[3] / KEY_SHARE_FILE).exists()
