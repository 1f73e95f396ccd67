"""Tests the cost, the results and the expiry of the access key cache, in virtual time."""

import itertools

import pytest
import trio
from msgspec.structs import replace

from cluster.access.credentials import MAX_UNKNOWN
from cluster.access.editor import AccessChanged, notify_no_peers
from cluster.access.leases import LeaseSettings
from cluster.access.records import AccessKey, key_name
from cluster.access.registers import read_record, write_record
from cluster.base.errors import (
    ConfigError,
    ExistsError,
    NotFoundError,
    OutcomeUnknownError,
    OverloadedError,
    QuorumError,
    UnavailableError,
)
from cluster.state.secrets import draw_key_pair
from tests.support.access.world import TINY, delay_reads, over_drives, refuse_drives, restore_drives

STRANGER = "SK" + "2" * 18


async def with_key(node, *policies):
    await node.directory.add_user("ann", policies)
    return await node.directory.access_keys.create("ann")


@over_drives()
async def test_a_key_is_found_on_every_node_with_its_secret_and_policies(world, make):
    one, two = make(), make()
    await one.directory.set_policy("mine", "{}")
    pair = await with_key(one, "readonly", "mine")
    for node in (one, two):
        holder = await node.credentials.find(pair.access_key)
        assert (holder.user, holder.secret) == ("ann", pair.secret_key)
        assert (holder.documents, holder.built_in) == (("{}",), ("readonly",))


@over_drives()
async def test_a_lookup_reads_nothing_within_the_lease_and_takes_one_round_after_it(world, make):
    node = make()
    pair = await with_key(node, "readwrite")
    await node.credentials.find(pair.access_key)
    node.reads.clear()
    began = trio.current_time()
    while trio.current_time() < began + 10:
        assert await node.credentials.find(pair.access_key) is not None
        await trio.sleep(0.01)
    assert len(node.reads) <= 2 * 5  # the key's register and the user's, every 2 s


@over_drives()
async def test_concurrent_lookups_share_one_read_and_unknown_keys_are_cached(world, make):
    node = make()

    async def look():
        assert await node.credentials.find(STRANGER) is None

    for _ in range(2):
        async with trio.open_nursery() as nursery:
            for _ in range(100):
                nursery.start_soon(look)
    assert len(node.reads) == 2  # the key's register and the root key pair's
    await trio.sleep(2.1)
    await look()
    assert len(node.reads) == 4
    assert await node.credentials.find("no key") is None
    assert len(node.reads) == 4  # not a valid format for a user's key


@over_drives(settings=LeaseSettings(max_absent=50))
async def test_a_flood_of_unknown_keys_is_bounded_and_does_not_block_valid_ones(world, make):
    node = make()
    pair = await with_key(node)
    await node.credentials.find(pair.access_key)
    await node.directory.add_user("bob")
    uncached = await node.directory.access_keys.create("bob")
    await trio.sleep(2.5)
    for drive in world.drives:
        drive.faults.hung = True
    outcomes = []

    async def look(key):
        try:
            outcomes.append(await node.credentials.find(key))
        except UnavailableError as error:
            outcomes.append(type(error))

    async with trio.open_nursery() as nursery:
        for letters in itertools.product("ABCDEFGHIJ", repeat=3):
            nursery.start_soon(look, f"SK{'A' * 15}{''.join(letters)}")
        await trio.sleep(0.1)
        assert outcomes.count(OverloadedError) == 1000 - MAX_UNKNOWN
        restore_drives(world)
        nursery.start_soon(look, pair.access_key)
        nursery.start_soon(look, uncached.access_key)
    assert any(getattr(o, "user", None) == "ann" for o in outcomes)
    assert outcomes.count(OverloadedError) == 1000 - MAX_UNKNOWN  # so bob's key was looked up


@over_drives()
async def test_a_change_reaches_a_node_that_is_not_told_within_the_lease(world, make):
    one, two = make(), make()
    pair = await with_key(one, "readwrite")
    assert await two.credentials.find(pair.access_key) is not None
    for change, name in [
        (one.directory.access_keys.set_disabled, pair.access_key),
        (one.directory.set_user_disabled, "ann"),
    ]:
        for disabled in (True, False):
            await change(name, disabled=disabled)
            assert (await one.credentials.find(pair.access_key) is None) is disabled
            await trio.sleep(2.001)
            assert (await two.credentials.find(pair.access_key) is None) is disabled
    await one.directory.detach("ann", "readwrite")
    await trio.sleep(2.001)
    assert (await two.credentials.find(pair.access_key)).built_in == ()


@over_drives()
async def test_a_new_user_does_not_inherit_the_keys_of_a_removed_user_of_that_name(world, make):
    node = make()
    pair = await with_key(node)
    assert await node.credentials.find(pair.access_key) is not None
    await node.directory.remove_user("ann")
    assert await node.credentials.find(pair.access_key) is None
    assert await node.directory.access_keys.list() == []
    await node.directory.add_user("ann")
    assert await node.credentials.find(pair.access_key) is None


@over_drives(settings=TINY)
async def test_without_a_quorum_cached_keys_work_for_a_while_and_others_get_503(world, make):
    node = make()
    pair = await with_key(node)
    began = trio.current_time()
    assert await node.credentials.find(pair.access_key) is not None
    await refuse_drives(world)
    await trio.sleep(TINY.lease + 0.1)
    assert await node.credentials.find(pair.access_key) is not None
    with pytest.raises(UnavailableError):
        await node.credentials.find(STRANGER)
    reads = len(node.reads)
    asked = trio.current_time()
    while trio.current_time() < asked + TINY.lease * 0.9:
        assert await node.credentials.find(pair.access_key) is not None
        await trio.sleep(0.01)
    assert len(node.reads) <= reads + 2  # one failed read, not one per request
    await trio.sleep(began + TINY.outage - trio.current_time())
    with pytest.raises(UnavailableError):
        await node.credentials.find(pair.access_key)
    restore_drives(world)
    await trio.sleep(1)
    assert await node.credentials.find(pair.access_key) is not None


@over_drives(settings=TINY)
async def test_a_change_without_a_quorum_fails_and_takes_no_effect(world, make):
    node = make()
    pair = await with_key(node)
    await refuse_drives(world)
    for change in (
        lambda: node.directory.access_keys.set_disabled(pair.access_key, disabled=True),
        lambda: node.directory.add_user("bob"),
        lambda: node.directory.access_keys.create("ann"),
        lambda: node.directory.set_policy("mine", "{}"),
        lambda: node.directory.remove_user("ann"),
    ):
        with pytest.raises(QuorumError):
            await change()
    restore_drives(world)
    await trio.sleep(5)
    assert await node.credentials.find(pair.access_key) is not None
    assert [user.name for user in await node.directory.users()] == ["ann"]
    assert [key.key_id for key in await node.directory.access_keys.list()] == [pair.access_key]
    assert await node.directory.policies() == []


@over_drives()
async def test_a_read_that_races_with_a_change_is_not_cached(world, make):
    node = make()
    pair = await with_key(node)
    read = node.credentials._registers.read
    wait = trio.Event()

    async def slow(ref, **kwargs):
        reading = await read(ref, **kwargs)
        await wait.wait()
        return reading

    node.credentials._registers.read = slow
    async with trio.open_nursery() as nursery:
        found = []

        async def look():
            found.append(await node.credentials.find(pair.access_key))

        nursery.start_soon(look)
        await trio.sleep(0.1)
        node.credentials._registers.read = read
        await make().directory.access_keys.set_disabled(pair.access_key, disabled=True)
        node.credentials.invalidate([key_name(pair.access_key)])
        wait.set()
    assert found == [None]


@over_drives()
async def test_a_refused_change_reports_the_reason(world, make):
    directory = make().directory
    await directory.add_user("ann")
    await directory.set_policy("mine", "{}")
    await directory.attach("ann", "mine")
    for error, call in [
        (ExistsError, lambda: directory.add_user("ann")),
        (ConfigError, lambda: directory.add_user("a b")),
        (NotFoundError, lambda: directory.add_user("bob", ["none"])),
        (NotFoundError, lambda: directory.attach("ann", "none")),
        (NotFoundError, lambda: directory.attach("bob", "readonly")),
        (NotFoundError, lambda: directory.detach("ann", "readonly")),
        (NotFoundError, lambda: directory.access_keys.create("bob")),
        (NotFoundError, lambda: directory.access_keys.set_disabled(STRANGER, disabled=True)),
        (NotFoundError, lambda: directory.access_keys.remove(STRANGER)),
        (NotFoundError, lambda: directory.remove_policy("none")),
        (ConfigError, lambda: directory.remove_policy("mine")),
        (ConfigError, lambda: directory.remove_policy("readonly")),
        (ConfigError, lambda: directory.set_policy("readonly", "{}")),
        (ConfigError, lambda: directory.set_policy("long", "x" * 30_000)),
    ]:
        with pytest.raises(error):
            await call()
    await directory.detach("ann", "mine")
    await directory.remove_policy("mine")
    with pytest.raises(NotFoundError):
        await directory.policy("mine")


@over_drives()
async def test_a_change_publishes_an_event_without_the_secret(world, make):
    node = make()
    pair = await with_key(node)
    await node.directory.access_keys.remove(pair.access_key)
    events = [event for event in node.runtime.events if isinstance(event, AccessChanged)]
    name = f"key/{pair.access_key}"
    assert [event.record for event in events] == ["user/ann", name, name]
    assert pair.secret_key not in repr(node.runtime.events)


@over_drives()
async def test_two_nodes_change_one_user_at_once_and_both_changes_stand(world, make):
    one, two = make(), make()
    await one.directory.add_user("ann")
    async with trio.open_nursery() as nursery:
        nursery.start_soon(one.directory.attach, "ann", "readonly")
        nursery.start_soon(two.directory.attach, "ann", "readwrite")
    (user,) = await one.directory.users()
    assert user.policies == ("readonly", "readwrite")


@over_drives()
async def test_silent_peers_delay_the_removal_of_a_user_once_and_not_per_key(world, make):
    async def notify(names):
        await trio.sleep_forever()

    node, quick = make(notify), make()
    await with_key(quick)
    for _ in range(9):
        await quick.directory.access_keys.create("ann")
    began = trio.current_time()
    await node.directory.remove_user("ann")
    assert await quick.directory.access_keys.list() == []
    assert trio.current_time() - began < 3


@over_drives()
async def test_the_secret_is_stored_encrypted(world, make):
    node = make()
    pair = await with_key(node)
    record, _ = await read_record(node.registers, key_name(pair.access_key), AccessKey)
    assert pair.secret_key.encode() not in record.sealed


@over_drives()
async def test_peers_are_notified_of_a_change_and_a_silent_one_delays_it_by_at_most_the_lease(
    world, make
):
    reported = []

    async def notify(names):
        reported.extend(names)
        await trio.sleep_forever()

    node = make(notify)
    began = trio.current_time()
    await node.directory.add_user("ann")
    assert reported == [b"access/user/ann"]
    assert trio.current_time() - began < 2.1
    assert await notify_no_peers(reported) is None


@over_drives()
async def test_a_key_whose_secret_cannot_be_decrypted_is_unavailable_without_a_crash(world, make):
    one, two = make(), make()
    pair = await with_key(one)
    two.vault.open(b"z" * 32)
    with pytest.raises(UnavailableError, match="different master key"):
        await two.credentials.find(pair.access_key)
    record, version_ballot = await read_record(one.registers, key_name(pair.access_key), AccessKey)
    for sealed in (b"", b"[]", b"{}", b'{"access_key": 1, "nonce": "", "sealed": ""}', b"\xff"):
        await write_record(one.registers, replace(record, sealed=sealed), version_ballot)
        _, version_ballot = await read_record(one.registers, key_name(pair.access_key), AccessKey)
        one.credentials.invalidate([key_name(pair.access_key)])
        with pytest.raises(UnavailableError, match="no encrypted secret"):
            await one.credentials.find(pair.access_key)
    other = await one.directory.access_keys.create("ann")
    theirs, _ = await read_record(one.registers, key_name(other.access_key), AccessKey)
    await write_record(one.registers, replace(record, sealed=theirs.sealed), version_ballot)
    with pytest.raises(UnavailableError, match="secret of another"):
        await one.credentials.find(pair.access_key)


@over_drives()
async def test_a_record_in_a_newer_format_does_not_fall_back_to_the_cached_one(world, make):
    node = make()
    pair = await with_key(node)
    assert await node.credentials.find(pair.access_key) is not None
    name = key_name(pair.access_key)
    data, _ = await node.registers.read_document(name)
    await node.registers.write_document(name, data[:4] + b"\x02" + data[5:])
    await trio.sleep(2.1)
    for _ in range(2):
        with pytest.raises(UnavailableError, match="format 02"):
            await node.credentials.find(pair.access_key)


@over_drives()
async def test_a_node_that_is_still_starting_reports_that(world, make):
    node = make()
    pair = await with_key(node)
    node.vault._keys = None
    node.credentials.invalidate([key_name(pair.access_key)])
    with pytest.raises(UnavailableError, match="waiting for drives"):
        await node.credentials.find(pair.access_key)
    with pytest.raises(UnavailableError, match="waiting for drives"):
        await node.directory.access_keys.create("ann")


@over_drives(settings=TINY)
async def test_a_user_is_removed_even_if_removing_its_keys_fails(world, make):
    node = make()
    pair = await with_key(node)
    keys = node.directory.access_keys.list

    async def lost():
        await refuse_drives(world)
        return await keys()

    node.directory.access_keys.list = lost
    with pytest.raises(OutcomeUnknownError, match="user ann is gone"):
        await node.directory.remove_user("ann")
    restore_drives(world)
    await trio.sleep(5)
    assert await node.credentials.find(pair.access_key) is None
    assert [key.key_id for key in await keys()] == [pair.access_key]
    await node.directory.access_keys.remove(pair.access_key)


async def with_root(node):
    """The first root key pair."""
    pair = draw_key_pair(node.runtime.rng)
    await node.directory.access_keys.write_root(node.vault.seal(pair, node.runtime.rng))
    return pair


@over_drives()
async def test_a_new_root_key_pair_takes_the_place_of_the_old_one_on_every_node(world, make):
    one, two = make(), make()
    old = await with_root(one)
    for node in (one, two):
        holder = await node.credentials.find(old.access_key)
        assert (holder.user, holder.secret) == ("", old.secret_key)
    new = await one.directory.access_keys.rotate_root()
    assert await one.credentials.find(old.access_key) is None
    assert (await one.credentials.find(new.access_key)).secret == new.secret_key
    await trio.sleep(2.001)  # the other node was not told
    assert await two.credentials.find(old.access_key) is None
    assert (await two.credentials.find(new.access_key)).secret == new.secret_key
    assert two.credentials.root == new


@over_drives()
async def test_the_root_key_pair_costs_one_read_for_each_lease(world, make):
    node = make()
    root = await with_root(node)
    await node.credentials.find(root.access_key)
    node.reads.clear()
    began = trio.current_time()
    while trio.current_time() < began + 10:
        assert await node.credentials.find(root.access_key) is not None
        await trio.sleep(0.01)
    assert len(node.reads) <= 5


@over_drives()
async def test_a_key_gets_a_new_secret_and_keeps_its_user(world, make):
    one, two = make(), make()
    old = await with_key(one, "readonly")
    assert (await two.credentials.find(old.access_key)).secret == old.secret_key
    new = await one.directory.access_keys.rotate(old.access_key)
    assert new.access_key == old.access_key
    await trio.sleep(2.001)
    for node in (one, two):
        holder = await node.credentials.find(old.access_key)
        assert (holder.user, holder.secret) == ("ann", new.secret_key)
    with pytest.raises(NotFoundError):
        await one.directory.access_keys.rotate(STRANGER)


@over_drives()
async def test_a_rotation_without_a_quorum_changes_nothing(world, make):
    node = make()
    root = await with_root(node)
    await refuse_drives(world)
    with pytest.raises(UnavailableError):
        await node.directory.access_keys.rotate_root()
    restore_drives(world)
    await trio.sleep(3)
    assert (await node.credentials.find(root.access_key)).secret == root.secret_key


@over_drives()
async def test_the_old_secret_is_not_used_if_the_new_one_cannot_be_decrypted(world, make):
    one, two = make(), make()
    pair = await with_key(one)
    assert await two.credentials.find(pair.access_key) is not None
    one.vault.open(b"z" * 32)
    await one.directory.access_keys.rotate(pair.access_key)
    await trio.sleep(2.1)
    for _ in range(2):
        with pytest.raises(UnavailableError, match="different master key"):
            await two.credentials.find(pair.access_key)


@over_drives()
async def test_an_account_cannot_be_removed_while_it_has_users(world, make):
    one, two = make(), make()
    assert await one.directory.has_account("root")
    with pytest.raises(NotFoundError):
        await one.directory.add_user("ann", account="sales")
    await one.directory.create_account("sales")
    for name in ("sales", "root"):
        with pytest.raises(ExistsError):
            await one.directory.create_account(name)
    assert [account.name for account in await two.directory.accounts()] == ["sales"]
    await one.directory.add_user("ann", account="sales")
    pair = await one.directory.access_keys.create("ann")
    assert (await two.credentials.find(pair.access_key)).account == "sales"
    with pytest.raises(ExistsError):
        await one.directory.add_user("ann")
    with pytest.raises(ConfigError, match="has ann: remove"):
        await one.directory.remove_account("sales")
    await one.directory.remove_user("ann")
    await one.directory.remove_account("sales")
    assert not await two.directory.has_account("sales")
    for name, error in (("sales", NotFoundError), ("root", ConfigError)):
        with pytest.raises(error):
            await one.directory.remove_account(name)


@over_drives()
async def test_a_name_that_is_used_again_has_another_id(world, make):
    node, seen = make(), set()
    for _ in range(2):
        await node.directory.create_account("sales")
        await node.directory.add_user("ann", account="sales")
        holder = await node.credentials.find(
            (await node.directory.access_keys.create("ann")).access_key
        )
        assert await node.directory.find_id("sales", "") == holder.account_id
        assert await node.directory.find_id("sales", "ann") == holder.user_id
        assert await node.directory.find_id("root", "ann") is None
        seen |= {holder.account_id, holder.user_id}
        await node.directory.remove_user("ann")
        await node.directory.remove_account("sales")
    assert len(seen) == 4


@over_drives()
async def test_lookups_succeed_although_each_read_takes_longer_than_a_lease(world, make):
    one, two = make(), make()
    pair = await with_key(one)
    await one.directory.set_policy("mine", "{}")
    await one.directory.add_group("team", ["mine"])
    await one.directory.add_member("team", "ann")
    delay_reads(two, 3)

    async def look():
        assert (await two.credentials.find(pair.access_key)).documents == ("{}",)

    async with trio.open_nursery() as nursery:
        for _ in range(40):
            nursery.start_soon(look)
            await trio.sleep(0.5)
