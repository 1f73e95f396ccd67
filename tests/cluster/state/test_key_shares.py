"""Enough shares restore the master key, and fewer reveal nothing about it."""

from itertools import combinations
from random import Random

import pytest

from cluster.state.key_shares import KEY_SHARE_FILE, KeyShares, combine_shares

KEY = bytes(range(32))


def drives(root, count=6):
    directories = []
    for number in range(count):
        directory = root / f"drive{number}"
        directory.mkdir()
        (directory / "format.json").write_text("{}")
        directories.append(directory)
    return directories


def shares_on(directories, k, absent=0):
    return KeyShares(lambda: directories, lambda: len(directories) + absent, lambda: k, Random())


def list_shares(root):
    return [path.name for path in root.glob(f"*/{KEY_SHARE_FILE}*")]


async def test_the_drives_jointly_hold_the_key(tmp_path):
    directories = drives(tmp_path)
    shares = shares_on(directories, 4)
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
    await shares.keep(KEY)  # a node that has the key restores the shares
    assert KEY in await shares.candidates()


async def test_any_sufficient_subset_of_drives_restores_the_key(tmp_path):
    directories = drives(tmp_path, 4)
    await shares_on(directories, 3).keep(KEY)
    for count, expected in ((2, []), (3, [KEY])):
        for some in combinations(directories, count):
            assert await combine_shares(some) == expected


async def test_a_share_with_a_flipped_bit_is_ignored_and_replaced(tmp_path):
    directories = drives(tmp_path, 3)
    shares, file = shares_on(directories, 2), directories[0] / KEY_SHARE_FILE
    await shares.keep(KEY)
    file.write_text(file.read_text().replace('"number":1', '"number":3'))
    assert await combine_shares(directories[:2]) == []
    assert await shares.candidates() == [KEY]
    await shares.keep(KEY)
    assert await combine_shares(directories[:2]) == [KEY]


async def test_a_new_key_replaces_the_old_one(tmp_path):
    directories = drives(tmp_path)
    shares = shares_on(directories, 4)
    await shares.keep(KEY)
    await shares.keep(b"n" * 32)
    assert set(await shares.candidates()) == {b"n" * 32}


@pytest.mark.parametrize(("count", "least"), [(1, 1), (2, 4)])
async def test_too_few_drives_get_no_share(tmp_path, count, least):
    directories = drives(tmp_path, count)
    await shares_on(directories, least).keep(KEY)
    assert not any((directory / KEY_SHARE_FILE).exists() for directory in directories)


async def test_an_unmounted_directory_gets_no_share(tmp_path):
    directories = drives(tmp_path)
    (directories[3] / "format.json").unlink()
    await shares_on(directories, 4).keep(KEY)
    assert not (directories[3] / KEY_SHARE_FILE).exists()


@pytest.mark.parametrize(("before", "after"), [(2, 4), (4, 2)])
async def test_the_threshold_follows_the_code(tmp_path, before, after):
    directories = drives(tmp_path)
    for k in before, after:
        assert await shares_on(directories, k).keep(KEY)
    assert await combine_shares(directories[:after]) == [KEY]
    assert await combine_shares(directories[: after - 1]) == []
    assert list_shares(tmp_path) == [KEY_SHARE_FILE] * 6


@pytest.mark.parametrize(("absent", "left"), [(0, 0), (3, 3)])
async def test_shares_are_removed_if_the_code_outgrows_the_node_but_not_in_an_outage(
    tmp_path, absent, left
):
    directories = drives(tmp_path, 3)
    await shares_on(directories, 2).keep(KEY)
    await shares_on(directories, 4, absent).keep(KEY)
    assert len(list_shares(tmp_path)) == left


@pytest.mark.parametrize(("staged", "committed"), [(3, 0), (6, 0), (6, 3), (6, 5)])
async def test_the_key_survives_two_interrupted_renewals_in_a_row(tmp_path, staged, committed):
    directories = drives(tmp_path)
    await shares_on(directories, 5).keep(KEY)
    new = [(directory / KEY_SHARE_FILE).read_bytes() for directory in directories]
    await shares_on(directories, 4).keep(KEY)
    for number in range(staged):
        name = KEY_SHARE_FILE if number < committed else "key-share.next"
        (directories[number] / name).write_bytes(new[number])
    assert KEY in await combine_shares(directories)

    obstacles = [directory / "key-share.next.new" for directory in directories[:3]]
    for obstacle in obstacles:
        obstacle.mkdir()
    assert not await shares_on(directories, 5).keep(KEY)
    assert KEY in await combine_shares(directories)

    for obstacle in obstacles:
        obstacle.rmdir()
    assert await shares_on(directories, 5).keep(KEY)
    assert list_shares(tmp_path) == [KEY_SHARE_FILE] * 6
    assert await combine_shares(directories[2:]) == []
