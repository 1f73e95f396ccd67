"""A store moves its master key to a key server and back, and outlives the server's outages and its loss."""

import os
import re
import shutil
from contextlib import suppress

import attrs
import pytest
import trio
from cryptography.hazmat.primitives.keywrap import aes_key_unwrap, aes_key_wrap

from cluster.access.key_server import KeyServerError
from cluster.admin.api.base import AdminCaller, AdminError
from cluster.admin.api.rotation import GetSecretsStatus, StartRotation
from cluster.admin.handlers.rotation import ROTATION_OPERATIONS
from cluster.admin.service import AdminService, OperationTable
from cluster.base.errors import ConfigError, SealedError
from cluster.base.meters import METERS
from cluster.node.join.admission import JoinOptions, StartOptions
from cluster.node.rotation import fetch_master_keys
from cluster.node.startup import open_node
from cluster.state.backup import collect_backup, judge_last_backup, note_backup, restore_backup
from cluster.state.config import Config
from cluster.state.directory import derive_members_secret
from cluster.state.secrets import unseal_key
from ext.loading import load_extensions
from tests.support.node.shifted_clock import ShiftedRuntime
from tests.support.waiting import until

pytestmark = pytest.mark.usefixtures("short_polls")


@attrs.define
class LocalKeyServer:
    """A KeyServer in this process. tests/interop/test_key_servers.py has the real ones."""

    key: bytes = attrs.Factory(lambda: os.urandom(32))
    is_up: bool = True

    async def wrap(self, key):
        await self._answer()
        return aes_key_wrap(self.key, key)

    async def unwrap(self, wrapped):
        await self._answer()
        return aes_key_unwrap(self.key, wrapped)

    async def _answer(self):
        await trio.lowlevel.checkpoint()
        if not self.is_up:
            raise KeyServerError("the server is down")


def start(root, name, server, seed=None):
    config = Config(
        drives=(f"{root}/{name}/drive{{1...2}}",), state=f"{root}/{name}/state", peer_listen="127.0.0.1:0",
        min_free_mib=0, min_free_ratio=0,
    )  # fmt: skip
    join = seed and JoinOptions(
        seeds=(seed.member.transport.address,),
        token=seed.member.join_server.make_token(uses=1, seconds=600),
    )
    return open_node(config, ShiftedRuntime(), {}, StartOptions(join=join, key_server=server))


async def rotate(node, **options):
    """Rotates the master key, and returns the backup."""
    await node.rotation.start(master_key=True, **options)
    await node.rotation.confirm()
    await until(lambda: node.core.vault.keys.pending)
    backup = collect_backup(node.keyring.directory, 0, node.core.vault.keys.all)
    note_backup(backup, node.keyring.directory)
    await until(lambda: node.rotation.record.rotation is None)
    return backup


def find_secret_files(root):
    patterns = "*/state/cluster.key*", "*/state/root-credentials.json", "*/drive*/key-share"
    return sorted({path.name for pattern in patterns for path in root.glob(pattern)})


async def test_no_copy_of_the_key_is_left_and_a_starting_node_waits(tmp_path):
    server = LocalKeyServer()
    async with start(tmp_path, "one", server) as one:
        used = await one.core.key_encryption_keys.current()
        await rotate(one, on_server=True)
        await rotate(one)
        async with start(tmp_path, "two", server, one) as two:
            assert two.core.vault.key == one.core.vault.key
            assert await fetch_master_keys(two.core) == []
        key = one.core.vault.key
    assert find_secret_files(tmp_path) == []
    files = [
        path.read_bytes()
        for path in tmp_path.rglob("*")
        if path.is_file() and path.name != "ballast"
    ]
    assert not any(key in data or key.hex().encode() in data for data in files)
    assert judge_last_backup(one.keyring.directory) == "current"

    async with start(tmp_path, "one", None) as one:
        assert one.waits.what == "the key server"
        assert "[ext.key_server]" in one.waits.reason
    server.is_up = False
    async with start(tmp_path, "one", server) as one:
        assert "the server is down" in one.waits.reason
        assert METERS["key_server_up"].series[()] == [0]
        with pytest.raises(ConfigError, match="lost for good"):
            await one.replace_master_key()
        server.is_up = True
        await until(lambda: one.waits is None)
        assert METERS["key_server_up"].series[()] == [1]
        assert await one.core.key_encryption_keys.find(used[0]) == used[1]


async def test_only_a_local_operator_can_take_the_key_off_the_server_and_status_reports_it(
    tmp_path,
):
    async with start(tmp_path, "one", LocalKeyServer()) as one:
        await rotate(one, on_server=True)
        execute = AdminService(
            one, OperationTable(ROTATION_OPERATIONS), one.core.runtime.emit
        ).execute
        away, local = StartRotation(frozenset({"master-key"}), False), AdminCaller("local", "uid=0")
        with pytest.raises(AdminError, match="own machine"):
            await execute(away, AdminCaller("token", "root"))
        assert find_secret_files(tmp_path) == []
        assert (await execute(GetSecretsStatus(), local)).secrets[0].is_on_key_server
        assert not (await execute(away, local)).secrets[0].is_on_key_server


def open_escrowed_keys(node, root):
    """Returns the master keys that a node's certificate authority decrypts in the files of the indexes below `root`."""
    secret, found = derive_members_secret(node.keyring.directory.read_authority()[1]), set()
    for path in root.glob("drive*/meta.db*"):
        for document in re.findall(rb'{"access_key": "master-key"[ -z]*}', path.read_bytes()):
            with suppress(SealedError):
                found.add(unseal_key(document, secret))
    return found


@pytest.mark.long
async def test_the_remains_of_deleted_records_do_not_reveal_the_previous_key(tmp_path):
    server = LocalKeyServer()
    async with start(tmp_path, "one", server) as one, start(tmp_path, "two", server, one) as two:
        # Closing a file of SQLite here would release the locks of this process, so copies are read.
        await trio.run_process(["cp", "-r", tmp_path / "one", tmp_path / "before"])
        assert open_escrowed_keys(two, tmp_path / "before") == {one.core.vault.key}
        await rotate(one, on_server=True)
        await trio.run_process(["cp", "-r", tmp_path / "one", tmp_path / "after"])
        assert open_escrowed_keys(two, tmp_path / "after") == set()


@pytest.mark.long
async def test_the_key_is_not_used_until_every_member_can_unwrap_it(tmp_path):
    server = LocalKeyServer()
    async with start(tmp_path, "one", server) as one, start(tmp_path, "two", None, one) as two:
        with pytest.raises(ConfigError, match="no key server"):
            await two.rotation.start(master_key=True, on_server=True)
        await one.rotation.start(master_key=True, on_server=True)
        await until(lambda: one.rotation.record.rotation.problems)
        ((node, problem),) = one.rotation.record.rotation.problems
        assert (node, "no key server" in problem) == (two.core.me, True)
        await one.rotation.cancel()
        await until(lambda: not one.keyring.directory.has_key_server)
        assert one.rotation.record.wrapped_keys == ()


@pytest.mark.long
@pytest.mark.parametrize("is_lost", [False, True])
async def test_the_backup_replaces_the_key_server(tmp_path, is_lost):
    server = LocalKeyServer()
    async with start(tmp_path, "one", server) as one:
        used, state = await one.core.key_encryption_keys.current(), one.keyring.directory
        backup = await rotate(one, on_server=True)
    shutil.rmtree(state.path)
    restore_backup(backup, state)
    server.is_up = False
    async with start(tmp_path, "one", server) as one:
        await until(lambda: one.keyring.master_key.server_problem)
        assert state.list_keys() == [backup.next_key]
        if is_lost:
            await rotate(one, on_server=False)
        else:
            server.is_up = True
            await until(lambda: not state.list_keys())
    kept = ["cluster.key", "key-share", "root-credentials.json"] if is_lost else []
    assert (find_secret_files(tmp_path), state.has_key_server) == (kept, not is_lost)
    async with start(tmp_path, "one", None if is_lost else server) as one:
        assert await one.core.key_encryption_keys.find(used[0]) == used[1]


async def test_the_restored_key_outlasts_a_restart_during_the_move_back(tmp_path):
    server = LocalKeyServer()
    async with start(tmp_path, "one", server) as one:
        backup = await rotate(one, on_server=True)
    restore_backup(backup, one.keyring.directory)
    server.is_up = False
    async with start(tmp_path, "one", server) as one:
        await until(lambda: one.keyring.master_key.server_problem)
        await one.rotation.start(master_key=True, on_server=False)
        await one.rotation.confirm()
        await until(lambda: one.core.vault.keys.pending)
    async with start(tmp_path, "one", server) as one:
        assert one.waits is None


TRANSIT = {"url": "https://vault:8200", "key": "storectl", "token_file": "/token"}


@pytest.mark.parametrize(
    ("table", "message"),
    [
        ({"transit": TRANSIT | {"url": "http://vault:8200"}}, "must be https"),
        ({"transit": TRANSIT | {"url": "https://user:secret@vault"}}, "must be https"),
        ({"transit": TRANSIT | {"kubernetes_role": "storectl"}}, "exactly one"),
        ({"transit": TRANSIT | {"token": "secret"}}, "unknown field"),
        ({"transit": TRANSIT | {"ca_file": "/missing"}}, "cannot be read"),
        ({"transit": TRANSIT, "aws_kms": {"key_id": "a", "region": "b"}}, "not both"),
    ],
)
def test_settings_that_cannot_work_are_refused(table, message):
    with pytest.raises(ConfigError, match=message):
        load_extensions((), {"key_server": table})
