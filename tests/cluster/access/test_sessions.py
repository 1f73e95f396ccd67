"""Sessions and passwords on two nodes over the same drives, in virtual time. Neither node notifies the other."""

import json
import time
from types import SimpleNamespace

import pytest
import trio

from cluster.access.credentials import MAX_UNKNOWN
from cluster.access.passwords import MAX_PENDING_HASHES, Passwords, _hash, _matches
from cluster.access.records import SIGN_OUTS, UserGroup
from cluster.access.registers import list_names
from cluster.access.sessions import Sessions
from cluster.base.access_clock import AccessClock, PossibleTime
from cluster.base.clock_trust import ClockVerdict
from cluster.base.errors import ConfigError, ExistsError, OverloadedError, UnavailableError
from ext.identity.authenticator import SIGN_IN_SECONDS, Authenticator
from s3.authorization.admin_actions import may_administer
from s3.errors import S3Error
from s3.policies.language import allow_everywhere
from tests.support.access.world import MASTER_KEY, over_drives, refuse_drives, restore_drives

PASSWORD = "correct horse"
STATUS = "admin:GetClusterStatus"
LEASE = 2.1


def with_sessions(node):
    """Returns the identity services of a coordinator, and `auth`."""
    editor = node.directory.editor
    core = SimpleNamespace(
        credentials=node.credentials,
        directory=node.directory,
        vault=node.vault,
        runtime=node.runtime,
        registers=node.registers,
        passwords=Passwords(editor),
        sessions=Sessions(editor, ClockVerdict),
        clock_verdict=ClockVerdict,
    )
    core.access_clock = AccessClock(node.runtime.wall_ms, lambda: core.clock_verdict())  # noqa: PLW0108 - tests replace it
    core.auth = Authenticator(core, outage_actions=[STATUS])
    return core


def may(credential, action):
    return may_administer(
        credential.identity, action, remote="::1", is_secure=True, now=PossibleTime.exactly(0)
    )


async def add_ann(node, *policies):
    await node.directory.add_user("ann", policies)
    pair = await node.directory.access_keys.create("ann", access_key="ann", secret="minioadmin")
    return await node.auth.find(pair.access_key)


@over_drives()
async def test_sessions_end_permanently_with_their_parent_credentials(world, make):
    one, two = with_sessions(make()), with_sessions(make())
    directory = one.directory

    async def again(switch, name):
        await switch(name, disabled=True)
        await switch(name, disabled=False)

    async def same_key_again():
        await directory.access_keys.remove("ann")
        await directory.access_keys.create("ann", access_key="ann", secret="minioadmin")

    async def same_user_again():
        await directory.remove_user("ann")
        await add_ann(one)
        await one.passwords.set("ann", PASSWORD)

    await directory.access_keys.rotate_root()
    await add_ann(one)
    await one.passwords.set("ann", PASSWORD)
    for change, ended in [
        (lambda: directory.attach("ann", "readonly"), set()),
        (lambda: one.passwords.set("ann", PASSWORD), {"password"}),
        (lambda: directory.access_keys.rotate("ann", "minioadmin"), {"key"}),
        (lambda: again(directory.access_keys.set_disabled, "ann"), {"key"}),
        (lambda: directory.access_keys.limit("ann", expires_ms=None, policy=""), set()),
        (lambda: directory.access_keys.limit("ann", expires_ms=2**45, policy=""), {"key"}),
        (same_key_again, {"key"}),
        (lambda: again(directory.set_user_disabled, "ann"), {"key", "password"}),
        (same_user_again, {"key", "password"}),
        (directory.access_keys.rotate_root, {"root"}),
    ]:
        parents = {
            "password": await one.auth.sign_in("ann", PASSWORD),
            "key": await one.auth.sign_in_with_key("ann", "minioadmin"),
            "root": await one.auth.root(),
        }
        sessions = [(name, parents[name]) for name in ("password", "key")]
        for name, parent in parents.items():
            sessions.append((name, one.auth.derive(parent, seconds=900)))
            sessions.append((name, await one.auth.create_token(parent, label="a", seconds=900)))
        await trio.sleep(LEASE)
        assert all([await two.auth.find_bearer(session.bearer) for _, session in sessions])
        await change()
        await trio.sleep(LEASE)
        for name, session in sessions:
            found = await two.auth.find(session.identity.access_key, session.token)
            assert (found is None) == (name in ended), (name, session.kind, ended)


@over_drives()
async def test_a_single_session_is_ended_on_all_nodes(world, make):
    one, two = with_sessions(make()), with_sessions(make())
    await add_ann(one)
    left, stays = [await one.auth.sign_in_with_key("ann", "minioadmin") for _ in range(2)]
    link = one.auth.derive(left, seconds=7 * 86400)
    token = await one.auth.create_token(stays, label="a", seconds=60)
    of_token = one.auth.derive(token, seconds=3600)
    assert of_token.expires_ms == token.expires_ms < left.expires_ms < link.expires_ms
    with pytest.raises(ConfigError):
        await one.auth.create_token(token, label="b", seconds=60)
    sessions = (left, stays, link, token, of_token)
    assert all([await two.auth.find_bearer(session.bearer) for session in sessions])
    await one.auth.sign_out(left)
    await one.sessions.remove_token(token.identity.access_key)
    await trio.sleep(LEASE)
    assert [s for s in sessions if await two.auth.find_bearer(s.bearer)] == [stays, link]


@over_drives()
async def test_an_expired_session_is_refused_and_its_revocation_is_purged(world, make):
    node = with_sessions(make())
    await add_ann(node)
    first = await node.auth.sign_in_with_key("ann", "minioadmin")
    await node.auth.sign_out(first)
    soon = node.runtime.wall_ms() + 60_000
    pair = await node.directory.access_keys.create("ann", expires_ms=soon)
    key = await node.auth.find(pair.access_key)
    of_key, short = node.auth.derive(key, seconds=900), node.auth.derive(first, seconds=30)
    assert of_key.expires_ms == soon
    await trio.sleep(61)
    assert await node.auth.find(pair.access_key) is None
    assert await node.auth.find_bearer(of_key.bearer) is None
    assert await node.auth.find_bearer(short.bearer) is None
    with pytest.raises(S3Error, match="ExpiredToken"):
        await node.auth.find(short.identity.access_key, short.token)
    assert await node.auth.find(short.identity.access_key, short.token, has_begun=True)

    node.runtime.jumped_ms = (SIGN_IN_SECONDS + 86400) * 1000
    second = await node.auth.sign_in_with_key("ann", "minioadmin")
    await node.auth.sign_out(second)
    assert await list_names(node.registers, SIGN_OUTS) == [
        SIGN_OUTS + second.identity.access_key.encode()
    ]


@over_drives()
async def test_a_clock_that_is_known_to_be_behind_revives_no_key_and_no_session(world, make):
    node = with_sessions(make())

    def set_back(seconds):
        node.runtime.jumped_ms = -seconds * 1000
        node.clock_verdict = lambda: ClockVerdict("it has jumped back", lag_ms=seconds * 1000)

    key = await add_ann(node)
    now_ms = node.runtime.wall_ms()
    brief = await node.directory.access_keys.create("ann", expires_ms=now_ms + 60_000)
    lasting = await node.directory.access_keys.create("ann", expires_ms=now_ms + 600_000)
    session = node.auth.derive(key, seconds=60)
    await trio.sleep(61)
    for seconds in (3600, 10 * 86400):
        set_back(seconds)
        assert await node.auth.find(brief.access_key) is None
        assert await node.auth.find(lasting.access_key)
        assert await node.auth.find_bearer(session.bearer) is None
        with pytest.raises(S3Error, match="ExpiredToken"):
            await node.auth.find(session.identity.access_key, session.token)
    with pytest.raises(UnavailableError, match="it has jumped back"):
        node.auth.derive(key, seconds=60)
    set_back(3600)
    assert await node.auth.find_bearer(node.auth.derive(key, seconds=60).bearer)


@over_drives()
async def test_a_token_is_invalid_without_its_secret_or_if_modified(world, make):
    node = with_sessions(make())
    key = await add_ann(node)
    session, other = (node.auth.derive(key, seconds=900) for _ in range(2))
    token, access_key = session.token, session.identity.access_key
    for bearer in (token, f"{token}.", f"{token}.{other.secret}", "", ".", "ä.\udc80"):
        assert await node.auth.find_bearer(bearer) is None
    changed = [token[:i] + "AB"[token[i] == "A"] + token[i + 1 :] for i in range(len(token))]
    for forged in (*changed, token[:-1], token + "=", token + " ", other.token, "A"):
        with pytest.raises(S3Error, match="InvalidToken"):
            await node.auth.find(access_key, forged)
    assert await node.auth.find(access_key) is None


@over_drives()
async def test_session_limits_can_only_narrow_permissions(world, make):
    node = with_sessions(make())
    await node.directory.set_policy("lists", allow_everywhere("admin:List*"))
    await add_ann(node, "lists")
    of_key = allow_everywhere("admin:ListUsers", "admin:ListDrives", "admin:AddUser")
    await node.directory.access_keys.limit("ann", expires_ms=None, policy=of_key)
    key = await node.auth.find("ann")
    child = node.auth.derive(key, seconds=60, policy=allow_everywhere("admin:*Users"))
    grandchild = node.auth.derive(child, seconds=60, policy=allow_everywhere("admin:*"))
    actions = ("admin:ListUsers", "admin:ListDrives", "admin:ListNodes", "admin:AddUser")
    assert [may(key, action) for action in actions] == [True, True, False, False]
    found = await node.auth.find_bearer(grandchild.bearer)
    assert [may(found, action) for action in actions] == [True, False, False, False]
    assert found.identity.parent_key == "ann"  # so that sessions do not multiply a rate limit


@over_drives()
async def test_without_a_quorum_a_node_decides_from_its_cache(world, make):
    one, aware, fresh = (with_sessions(make()) for _ in range(3))
    root = await one.directory.access_keys.rotate_root()
    key = await add_ann(one, "consoleAdmin")
    await one.directory.add_user("bob")
    good, revoked = [await one.auth.create_token(key, label="a", seconds=9000) for _ in range(2)]
    of_bob = await one.auth.as_user("bob", None)
    await one.sessions.remove_token(revoked.identity.access_key)
    assert await aware.auth.find_bearer(revoked.bearer) is None
    signed_in = await aware.auth.sign_in_with_key("ann", "minioadmin")
    assert await aware.auth.find_bearer(signed_in.bearer)
    fresh.credentials.saved_keys = MASTER_KEY, root
    await refuse_drives(world)
    await trio.sleep(5)
    assert await aware.auth.find_bearer(signed_in.bearer)  # as long as a key would last
    await trio.sleep(100)
    with pytest.raises(UnavailableError):
        await aware.auth.find_bearer(signed_in.bearer)
    assert aware.auth.find_bearer_without_quorum(revoked.bearer) is None
    assert may(aware.auth.find_without_quorum("ann"), STATUS)
    found = fresh.auth.find_bearer_without_quorum(good.bearer)
    assert (may(found, STATUS), may(found, "admin:ListUsers")) == (True, False)
    for unknown in (
        lambda: fresh.auth.find_bearer_without_quorum(of_bob.bearer),
        lambda: fresh.auth.find_without_quorum("ann"),
    ):
        with pytest.raises(UnavailableError):
            unknown()
    assert await fresh.auth.sign_in_with_key(root.access_key, "wrong") is None
    as_root = await fresh.auth.sign_in_with_key(root.access_key, root.secret_key)
    assert may(fresh.auth.find_bearer_without_quorum(as_root.bearer), STATUS)


@over_drives()
async def test_sign_in_needs_the_right_password_and_its_queue_is_bounded(world, make):
    node = with_sessions(make())
    for name in ("ann", "bob", "cid"):
        await node.directory.add_user(name)
    await node.passwords.set("ann", "caf\u00e9 au lait")
    await node.passwords.set("cid", PASSWORD)
    await node.directory.set_user_disabled("cid", disabled=True)
    assert b"argon2" not in (await node.directory.users())[0].password
    assert await node.auth.sign_in("ann", "cafe\u0301 au lait")
    for name in ("ann", "bob", "cid", "nobody"):
        assert await node.auth.sign_in(name, "" if name == "bob" else PASSWORD) is None
    await refuse_drives(world)
    async with trio.open_nursery() as nursery:
        for _ in range(MAX_PENDING_HASHES):
            nursery.start_soon(node.auth.sign_in, "ann", PASSWORD)
        await trio.sleep(0.1)
        with pytest.raises(OverloadedError):
            await node.auth.sign_in("ann", PASSWORD)
        nursery.cancel_scope.cancel()
    restore_drives(world)
    await node.passwords.set("ann", None)
    assert await node.auth.sign_in("ann", "caf\u00e9 au lait") is None


@over_drives()
async def test_groups_add_their_policies_and_a_missing_one_denies_everything(world, make):
    node = with_sessions(make())
    directory = node.directory
    deny = {"Statement": {"Effect": "Deny", "Action": "admin:AddUser"}}
    await directory.set_policy("careful", json.dumps(deny))
    await directory.add_group("admins", ["consoleAdmin"])
    await add_ann(node)

    async def allowed():
        found = await node.auth.find("ann")
        return may(found, STATUS), may(found, "admin:AddUser")

    await directory.add_member("admins", "ann")
    assert await allowed() == (True, True)
    await directory.attach("admins", "careful", UserGroup)
    assert await allowed() == (True, False)
    for removal in (
        lambda: directory.remove_policy("careful"),
        lambda: directory.remove_group("admins"),
    ):
        with pytest.raises(ConfigError):
            await removal()
    await directory.set_group_disabled("admins", disabled=True)
    assert await allowed() == (False, False)
    await directory.attach("ann", "consoleAdmin")
    assert await allowed() == (True, False)  # the Deny of the disabled group stays
    await directory.editor.remove(b"access/group/admins", UserGroup)  # as in a race with add_member
    assert await allowed() == (False, False)
    await directory.remove_member("admins", "ann")
    assert await allowed() == (True, True)


@over_drives()
async def test_a_user_supplied_key_is_unique_and_works_during_a_flood(world, make):
    one, two = with_sessions(make()), with_sessions(make())
    root = await one.directory.access_keys.rotate_root()
    await add_ann(one)
    for access_key, secret, error in [
        ("ann", "12345678", ExistsError),
        (root.access_key, "12345678", ExistsError),
        ("a,b", "12345678", ConfigError),
        ("app", "1234567", ConfigError),
    ]:
        with pytest.raises(error):
            await one.directory.access_keys.create("ann", access_key=access_key, secret=secret)

    async def flood(number):
        for attempt in range(10**9):
            try:
                await two.auth.find(f"stranger-{number}-{attempt}")
            except OverloadedError:
                await trio.sleep(0.05)

    read = two.registers.read

    async def slow_for_strangers(ref, **options):
        await trio.sleep(30 if b"stranger" in ref.row else 0)
        return await read(ref, **options)

    two.registers.read = slow_for_strangers
    async with trio.open_nursery() as nursery:
        for number in range(MAX_UNKNOWN + 1):
            nursery.start_soon(flood, number)
        await trio.sleep(1)
        with pytest.raises(OverloadedError):
            await two.auth.find("another")
        assert (await two.auth.find("ann")).secret == "minioadmin"
        nursery.cancel_scope.cancel()


def test_a_user_without_a_password_costs_as_much_as_a_wrong_password():
    seconds = []
    for hashed in (_hash(PASSWORD, bytes(16)), ""):
        began = time.thread_time()
        assert not _matches(hashed, "wrong")
        seconds.append(time.thread_time() - began)
    assert seconds[1] > seconds[0] / 10
