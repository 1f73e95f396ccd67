"""The master key and the root key pair of nodes over the same drives, each with a state directory, in virtual time."""

import json
import tempfile
from functools import partial
from pathlib import Path

import pytest
import trio
from msgspec.structs import replace

from cluster.access.keyring import ClusterKeys
from cluster.base.errors import ConfigError, SealedError, UnavailableError
from cluster.layout.levels import FOURTH_LEVEL, OLDEST_FORMED_LEVEL
from cluster.state.directory import CREDENTIALS_FILE, KEY_FILE, PAST_ROOTS_FILE, StateDirectory
from cluster.state.mirror import write_mirrored
from cluster.state.secrets import KeyPair
from tests.support.access.world import over_drives, refuse_drives, restore_drives

GIVEN = KeyPair(access_key="AKGIVEN", secret_key="given-secret")
SECOND = KeyPair(access_key="AKGIVEN", secret_key="second-secret")
THIRD = KeyPair(access_key="AKGIVEN", secret_key="third-secret")


def with_keyrings(test):
    """Passes the test the world and a function that creates a node's keyring in the named state directory."""

    @over_drives()
    async def run(world, make):
        with tempfile.TemporaryDirectory() as root:

            def keyring(name, given=None, secret=None, formed_level=FOURTH_LEVEL, **options):
                node, directory = make(), StateDirectory(Path(root) / name)
                directory.path.mkdir(exist_ok=True)
                node.vault._keys = None
                layout = replace(node.registers.layout(), formed_level=formed_level)
                node.registers.layout = lambda: layout
                return ClusterKeys(
                    directory, given, node.registers, node.vault, node.credentials, node.directory, node.runtime,
                    members_secret=lambda: secret, **options,
                )  # fmt: skip

            await test(world, keyring)

    run.__name__ = test.__name__
    return run


def file_of(keyring):
    fields = json.loads((keyring.directory.path / CREDENTIALS_FILE).read_text())
    return KeyPair(**fields)


def share_key(one, two):
    two.directory.write_key(one.directory.read_key())


@with_keyrings
async def test_the_first_start_creates_the_master_key_and_root_pair_and_the_next_loads_them(
    world, keyring
):
    first = keyring("a")
    await first.open()
    pair = file_of(first)
    again = keyring("a")
    await again.open()
    assert file_of(again) == pair
    assert (await again._credentials.find(pair.access_key)).secret == pair.secret_key


@with_keyrings
async def test_without_the_key_a_node_waits_and_says_what_to_do(world, keyring):
    await keyring("a").open()
    other = keyring("b")
    with pytest.raises(SealedError, match="cluster restore"):
        await other.open()
    other.directory.write_key(b"w" * 32)
    with pytest.raises(SealedError, match="replace-key"):
        await other.open()
    assert not (other.directory.path / CREDENTIALS_FILE).exists()


@with_keyrings
async def test_a_rotation_on_another_node_updates_the_local_state_directory(world, keyring):
    one, two = keyring("a"), keyring("b")
    await one.open()
    share_key(one, two)
    await two.open()
    old = file_of(two)
    async with trio.open_nursery() as nursery:
        nursery.start_soon(two.follow)
        assert await two._credentials.find(old.access_key) is not None
        new = await one.rotate_root()
        assert file_of(one) == new
        await trio.sleep(2.1)
        assert await two._credentials.find(old.access_key) is None
        await trio.sleep(0.1)
        assert file_of(two) == new
        nursery.cancel_scope.cancel()


@with_keyrings
async def test_only_a_key_that_is_lost_is_replaced(world, keyring):
    one = keyring("a")
    with pytest.raises(ConfigError):
        await one.replace_key()
    await one.open()
    pair = file_of(one)
    for state in (one, keyring("a")):  # while the node serves, and before it has come up
        assert await state.replace_key() is None
    assert file_of(one) == pair
    one.directory.key_path.write_text("0" * 64)
    locked = keyring("a")
    new = await locked.replace_key()
    assert new != pair
    assert file_of(locked) == new
    assert (one.directory.path / f"{KEY_FILE}.old").read_text() == "0" * 64
    assert await locked._credentials.find(pair.access_key) is None
    await keyring("a").open()


@with_keyrings
async def test_a_replaced_key_reaches_the_other_members_and_nobody_else(world, keyring):
    secret = b"m" * 32
    await keyring("a").open()
    await keyring("b", secret=secret).replace_key()
    pair = file_of(keyring("b"))
    for name in ("a", "c"):  # one with the old key, one with none
        await keyring(name, secret=secret).open()
        assert file_of(keyring(name)) == pair
    for other in (None, b"x" * 32):
        with pytest.raises(SealedError):
            await keyring("d", secret=other).open()


@with_keyrings
async def test_without_a_quorum_no_key_is_replaced(world, keyring):
    one = keyring("a")
    await one.open()
    key = one.directory.read_key()
    one.directory.key_path.unlink()
    locked = keyring("a")
    await refuse_drives(world)
    with pytest.raises(UnavailableError):
        await locked.replace_key()
    restore_drives(world)
    assert not locked.directory.has_key
    locked.directory.write_key(key)
    await locked.open()


async def start(keyring, name, given, **options):
    """Starts a node that has the cluster secret, and returns its keyring."""
    node = keyring(name, given, follows_changes=True, **options)
    first = keyring("a")
    if first.directory.has_key and not node.directory.has_key:
        share_key(first, node)
    await node.open()
    return node


@pytest.mark.long
@with_keyrings
async def test_only_a_node_whose_configuration_has_changed_adopts_a_pair_and_only_a_new_one(
    world, keyring
):
    for name in "a", "b":
        await start(keyring, name, GIVEN)
    for name, given, in_force in [
        ("newcomer", THIRD, GIVEN),
        ("newcomer", THIRD, GIVEN),
        ("a", SECOND, SECOND),
        ("b", GIVEN, SECOND),
        ("a", GIVEN, SECOND),
        ("b", THIRD, THIRD),
    ]:
        node = await start(keyring, name, given)
        assert file_of(node) == in_force
        assert node.is_given_ignored == (given != in_force)


@pytest.mark.long
@with_keyrings
async def test_a_single_node_does_not_undo_a_rotation(world, keyring):
    node = keyring("a", GIVEN, adopts_given=True)
    await node.open()
    rotated = await node.rotate_root()
    for given, in_force in (GIVEN, rotated), (SECOND, SECOND), (GIVEN, SECOND):
        await keyring("a", given, adopts_given=True).open()
        assert file_of(node) == in_force


@with_keyrings
async def test_after_a_rotation_without_a_history_only_an_operator_adopts_a_pair(world, keyring):
    restart = partial(start, keyring, "a", formed_level=OLDEST_FORMED_LEVEL)
    node = await restart(GIVEN)
    rotated = await node._access.access_keys.rotate_root()  # as version 1.2 did
    for given in rotated, GIVEN, SECOND:
        node = await restart(given)
        assert file_of(node) == rotated
    assert await node.adopt_given() == await node.adopt_given() == SECOND
    assert file_of(await restart(GIVEN)) == SECOND


@with_keyrings
async def test_an_older_store_that_was_never_rotated_adopts_a_new_pair(world, keyring):
    for given, in_force in (GIVEN, GIVEN), (SECOND, SECOND), (GIVEN, SECOND):
        assert (
            file_of(await start(keyring, "a", given, formed_level=OLDEST_FORMED_LEVEL)) == in_force
        )


@pytest.mark.long
@with_keyrings
async def test_a_pair_that_was_replaced_before_the_upgrade_is_not_adopted_again(world, keyring):
    node = await start(keyring, "a", SECOND, formed_level=OLDEST_FORMED_LEVEL)
    former = await node._history._hash(GIVEN)
    write_mirrored(node.directory.path / PAST_ROOTS_FILE, f"{former.hex()}\n".encode())
    for given, in_force in (GIVEN, SECOND), (THIRD, THIRD):
        node = keyring("a", given, adopts_given=True, formed_level=OLDEST_FORMED_LEVEL)
        await node.open()
        assert file_of(node) == in_force


@with_keyrings
async def test_a_history_that_has_overflowed_proves_nothing(world, keyring):
    node = await start(keyring, "a", GIVEN)
    await node._history._former.update(lambda _: tuple(n.to_bytes(16) for n in range(1024)))
    assert file_of(await start(keyring, "a", SECOND)) == GIVEN


@with_keyrings
async def test_a_change_does_not_overwrite_a_pair_that_the_history_lacks(world, keyring):
    node = await start(keyring, "a", GIVEN)
    stored = await node._read_root()
    await node.rotate_root()
    with pytest.raises(UnavailableError, match="concurrently"):
        await node._access.access_keys.rotate_root(replaces=stored)


@with_keyrings
async def test_the_replacement_of_a_lost_master_key_revives_no_pair(world, keyring):
    await start(keyring, "a", GIVEN)
    node = await start(keyring, "a", SECOND)
    node.directory.key_path.unlink()
    drawn = await keyring("a", GIVEN).replace_key()
    assert drawn != GIVEN
    assert file_of(await start(keyring, "a", SECOND)) == drawn


@with_keyrings
async def test_a_configured_root_pair_is_adopted_at_the_first_start_and_must_match_later(
    world, keyring
):
    one = keyring("a", GIVEN)
    await one.open()
    assert file_of(one) == GIVEN
    await keyring("a").open()
    with pytest.raises(ConfigError, match="not this cluster's"):
        await keyring("a", KeyPair(access_key="AKGIVEN", secret_key="another-one")).open()
    one.directory.key_path.unlink()
    assert await keyring("a", GIVEN).replace_key() == GIVEN


@with_keyrings
async def test_a_new_root_secret_is_what_an_editor_shows(world, keyring):
    with pytest.raises(ConfigError, match="ZERO WIDTH SPACE"):
        await keyring("a", KeyPair(access_key="AKGIVEN", secret_key="given\u200bsecret")).open()
    for _ in range(2):
        node = keyring("a", KeyPair(access_key="AKGIVEN", secret_key="\ufeffgiven-secret "))
        await node.open()
        assert file_of(node) == GIVEN


@pytest.mark.long
@with_keyrings
async def test_a_stored_root_secret_with_a_bom_works_until_it_is_rotated_and_then_never(
    world, keyring
):
    first = keyring("a", GIVEN)
    await first.open()
    with_bom = KeyPair(access_key="AKGIVEN", secret_key="\ufeffsecond-secret")
    await first._adopt(with_bom, await first._read_root(), first._vault.keys)  # as 2.0 took it
    upgraded = keyring("a", with_bom)
    await upgraded.open()
    assert file_of(upgraded) == with_bom
    rotated = await upgraded.rotate_root()
    outdated = keyring("a", with_bom, adopts_given=True)
    await outdated.open()
    assert file_of(outdated) == rotated
