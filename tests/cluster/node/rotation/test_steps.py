"""A node that stops at every step of a rotation loses no secret, whichever copy of the master key is left."""

import shutil
from contextlib import asynccontextmanager

import pytest
import trio

from cluster.access.records import ROOT, User, user_name
from cluster.access.registries import EntryKind
from cluster.access.resolve import user_origin
from cluster.access.rotation import Rotation
from cluster.base.errors import ConfigError, ExistsError
from cluster.base.meters import METERS
from cluster.node.key_deletion import _find_waited_date_ms
from cluster.node.rotation import RotationAdvanced
from cluster.node.startup import open_node
from cluster.state.backup import (
    collect_backup,
    decrypt_backup,
    encrypt_backup,
    judge_last_backup,
    note_backup,
    restore_backup,
)
from cluster.state.config import Config
from cluster.state.directory import StateDirectory
from cluster.state.key_shares import KEY_SHARE_FILE
from cluster.state.secrets import KeyPair, is_sealed_with
from ext.identity.authenticator import Authenticator
from tests.support.node.shifted_clock import ShiftedRuntime
from tests.support.waiting import until

REMOTES = EntryKind("example", str)
PASSWORD = "a long password"


class Store:
    """A store of one node in this process, with a secret of every kind."""

    def __init__(self, root):
        self.root, self.state = root, StateDirectory(root / "state")
        self.config = Config(
            drives=(f"{root}/d{{1...2}}",), state=str(self.state.path), min_free_mib=0, min_free_ratio=0.0
        )  # fmt: skip
        self.on_step = lambda _step: None

    @asynccontextmanager
    async def running(self):
        store = self

        class Runtime(ShiftedRuntime):
            def emit(self, event):
                if isinstance(event, RotationAdvanced):
                    store.on_step(event.step)

        async with open_node(self.config, Runtime(), {}) as node:
            assert node.waits is None
            yield node

    async def fill(self, node):
        core = node.core
        await core.directory.add_user("ann", (), "root")
        self.pair = await core.directory.access_keys.create("ann")
        await core.passwords.set("ann", PASSWORD)
        await core.registries.of(REMOTES).put("one", "settings", "secret", may_replace=False)
        await core.key_encryption_keys.create("shop")
        self.used = {name: await core.key_encryption_keys.current(name) for name in ("", "shop")}
        self.origin = await self.read_origin(node)

    async def read_origin(self, node):
        user, _ = await node.directory.editor.read(user_name("ann"), User)
        return user_origin(user, by_password=True)

    async def check(self, node):
        core = node.core
        assert (await core.credentials.find(self.pair.access_key)).secret == self.pair.secret_key
        registry = core.registries.of(REMOTES)
        assert registry.secret_of((await registry.read())["one"]) == "secret"
        for name, (secret_id, secret) in self.used.items():
            assert await core.key_encryption_keys.find(secret_id, name) == secret
        assert await self.read_origin(node) == self.origin  # so the sessions of the password go on

    def back_up(self):
        backup = collect_backup(self.state, 0)
        note_backup(backup, self.state)
        return backup


async def until_step(node, step):
    """Waits until the node has read that step from the register, where None follows the last."""
    await until(
        lambda: (
            getattr(node.rotation.record.rotation, "step", None) == step
            and node.rotation.record.retired_keys
        )
    )


@pytest.mark.long
@pytest.mark.parametrize("left", ["state directory", "shares", "backup"])
async def test_a_rotation_resumes_after_a_stop_at_each_step(tmp_path, left):
    store, steps = Store(tmp_path), []
    async with store.running() as node:
        await store.fill(node)
        old = node.core.vault.key
        await node.rotation.start(master_key=True)
        await node.rotation.confirm()
    backup = store.back_up()
    while "drop" not in steps:
        if left != "state directory" and steps:
            shutil.rmtree(store.state.path)
        # The shares hold the new key only once it is in use.
        if left == "backup" or (left == "shares" and steps == ["prepare"]):
            restore_backup(backup, store.state)
            note_backup(backup, store.state)
        for share in tmp_path.glob(f"*/{KEY_SHARE_FILE}") if left != "shares" else ():
            share.unlink()
        with trio.fail_after(60), trio.CancelScope() as scope:

            def stop_at_new_step(step, scope=scope):
                if step not in steps:
                    steps.append(step)
                    scope.cancel()

            store.on_step = stop_at_new_step
            async with store.running() as node:
                async with node.rotation._working:  # the next step would stop the node
                    await store.check(node)
                await trio.sleep_forever()
    assert steps == ["prepare", "activate", "rewrap", "confirm", "drop"]

    async with store.running() as node:
        await until_step(node, None)
        await store.check(node)
        assert await node.core.passwords.verify("ann", PASSWORD) is not None
        assert node.core.vault.keys.all == (backup.next_key,)
        assert not is_sealed_with((await node.registers.read_document(ROOT))[0], old)
        for name, used in store.used.items():
            assert await node.core.key_encryption_keys.current(name) != used
    assert [path.name for path in store.state.path.glob("cluster.key*")] == ["cluster.key"]
    assert store.state.read_key() == backup.next_key


async def test_secrets_can_be_read_throughout_a_rotation(tmp_path):
    store, steps = Store(tmp_path), []
    store.on_step = steps.append
    async with store.running() as node:
        await store.fill(node)
        await node.rotation.start(master_key=True)
        await node.rotation.confirm()
        store.back_up()
        with trio.fail_after(60):
            while "drop" not in steps:
                await store.check(node)
                await trio.sleep(0.005)  # cached reads do not yield to the rotation
        await store.check(node)


async def test_sessions_last_until_the_old_key_is_dropped(tmp_path):
    store = Store(tmp_path)
    async with store.running() as node:
        await store.fill(node)
        issuer = Authenticator(node.core)
        before = await issuer.sign_in("ann", PASSWORD)
        late = node.core.vault.seal(
            KeyPair(access_key="AKROOT", secret_key="late"), node.core.runtime.rng
        )
        await node.rotation.start(master_key=True)
        with pytest.raises(ExistsError):
            await node.rotation.start(master_key=True)
        (rewrapped,) = METERS["rewrapped_records_total"].series.get((), [0])
        assert not (await node.rotation.read()).rotation.may_advance(())  # it has no backup
        store.back_up()
        await until_step(node, "confirm")
        assert METERS["rewrapped_records_total"].series[()] == [rewrapped + 3]
        assert METERS["rotation_in_progress"].series[()] == [1]
        assert METERS["secret_rotated_timestamp_seconds"].series["master-key",] != [0]
        with pytest.raises(ConfigError, match="in use already"):
            await node.rotation.cancel()
        after = await issuer.sign_in("ann", PASSWORD)
        link = issuer.derive(before, seconds=3600)
        assert await issuer.find_bearer(link.bearer) is not None
        for parent in before, await issuer.as_user("ann", before):
            with pytest.raises(ConfigError, match="sign in again"):
                await issuer.create_token(parent, label="late", seconds=3600)
        assert (await issuer.find_bearer(before.bearer)).secret == before.secret
        await node.directory.access_keys.write_root(late)  # a slow request with the old key
        assert is_sealed_with((await node.registers.read_document(ROOT))[0], node.core.vault.key)
        await node.rotation.confirm()
        await until_step(node, None)
        assert await issuer.find_bearer(before.bearer) is None
        assert await issuer.find_bearer(link.bearer) is None
        with pytest.raises(ConfigError, match="sign in again"):  # a request that was under way
            issuer.derive(before, seconds=3600)
        assert await issuer.find_bearer(after.bearer) is not None
    assert judge_last_backup(store.state) == "current"


@pytest.mark.long
async def test_nothing_depends_on_the_key_of_a_cancelled_rotation(tmp_path):
    store = Store(tmp_path)
    async with store.running() as node:
        await store.fill(node)
        keys, vault = node.core.key_encryption_keys, node.core.vault
        await node.rotation.start(master_key=True)
        await until(lambda: vault.keys.pending is not None)
        assert len(await keys.default_secrets()) == 2  # it can read what a faster node writes
        assert await keys.current() == store.used[""]
        backup = collect_backup(store.state, 0)
        await node.rotation.cancel()
        await until(lambda: vault.keys.pending is None)
        assert await keys.default_secrets() == [store.used[""][1]]
    assert store.state.list_keys() == [backup.master_key]
    assert decrypt_backup(encrypt_backup(backup, PASSWORD), PASSWORD) == backup


async def test_drives_restored_from_before_a_rotation_do_not_lose_the_new_key(tmp_path):
    store = Store(tmp_path)
    async with store.running() as node:
        await store.fill(node)
    for number in 1, 2:
        shutil.copytree(tmp_path / f"d{number}", tmp_path / f"copy/d{number}")
    async with store.running() as node:
        await node.rotation.start(master_key=True)
        await node.rotation.confirm()
        backup = store.back_up()
        await until_step(node, None)
    restored = Store(tmp_path / "copy")
    restored.state.path.mkdir()
    restored.state.write_key(backup.next_key)
    async with restored.running() as node:
        await store.check(node)
    assert (restored.state.path / "cluster.key.old").read_text().strip() == backup.next_key.hex()


async def test_a_node_deletes_a_key_when_its_waiting_period_has_ended(tmp_path, monkeypatch):
    monkeypatch.setattr("cluster.node.key_deletion._POLL_SECONDS", 0.05)
    monkeypatch.setattr("cluster.access.key_encryption_keys._DAY_MS", 10)
    async with Store(tmp_path).running() as node:
        keys = node.core.key_encryption_keys
        for name in "kept", "shop":
            await keys.create(name)
        await keys.schedule_deletion("shop", 7)
        await until(lambda: "shop" not in keys._keys)
        assert [key.name for key in await keys.list()] == ["kept"]


async def test_a_correction_of_the_clock_shortens_no_waiting_period_of_a_key(tmp_path):
    class JumpingRuntime(ShiftedRuntime):
        def steady_ms(self):
            return self.wall_ms() - self.ahead_ms

    async with open_node(Store(tmp_path).config, JumpingRuntime(), {}) as node:
        core = node.core
        await core.key_encryption_keys.create("shop")
        due_ms = await core.key_encryption_keys.schedule_deletion("shop", 7)
        core.runtime.ahead_ms += 60 * 86_400_000
        assert _find_waited_date_ms(core) < due_ms
        await core.clock_watch.accept()
        assert _find_waited_date_ms(core) < due_ms
        core.runtime.ahead_ms -= 60 * 86_400_000
        assert _find_waited_date_ms(core) is None


def test_a_step_waits_for_every_member_and_for_the_backup():
    rotation = Rotation("prepare", 0).with_report(1, "", has_backup=False)
    assert not rotation.may_advance([1])
    rotation = rotation.with_report(2, "the disk is full", has_backup=True)
    assert (rotation.may_advance([1]), rotation.waits_for([1, 2])) == (True, [2])
    assert rotation.with_report(2, "", has_backup=False).may_advance([1, 2])
