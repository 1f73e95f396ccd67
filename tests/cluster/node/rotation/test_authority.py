"""Real nodes in one process replace their certificate authority, and the old one admits no intruder meanwhile."""

import shutil
from contextlib import nullcontext
from pathlib import Path

import pytest

from cluster.admin.handlers.status import describe_cluster
from cluster.admin.revocation import revoke
from cluster.base.errors import ConfigError, UnavailableError
from cluster.layout.levels import SUPPORTED_LEVEL
from cluster.layout.members import NodeEntry
from cluster.membership.addresses import AddressBook
from cluster.node.join.peer_identity import make_identity, read_identity, recover_identity
from cluster.node.join.server import JoiningNode
from cluster.state import authority_files
from cluster.state.backup import (
    collect_backup,
    describe_other_authority,
    judge_last_backup,
    note_backup,
    restore_backup,
)
from cluster.topology.changes.members import change_node
from cluster.transport.base import PeerDownError
from cluster.transport.claims import MUST_CLAIM
from cluster.transport.peer_transport import open_peer_transport
from cluster.transport.tls.identity import PeerCredentials, make_authority
from tests.support.node.joined_nodes import fails_to_start, start
from tests.support.node.shifted_clock import ShiftedRuntime
from tests.support.sim.mutants import edited
from tests.support.transport.networks import issue
from tests.support.waiting import until

pytestmark = pytest.mark.usefixtures("short_polls")


@pytest.fixture(params=[True, False])
def is_recorded(request):
    """Whether the layout records former authorities. That of a node that was away may not have them yet."""
    unrecorded = edited(change_node, "former += (before.authority,)", "pass")
    with nullcontext() if request.param else unrecorded:
        yield request.param


async def rotate(node, *, master_key=False):
    """Rotates the authority, and returns the backup."""
    await node.rotation.start(master_key=master_key, authority=True)
    await node.rotation.confirm()
    backup = back_up(node)
    await until(lambda: node.rotation.record.rotation is None)
    return backup


def back_up(node):
    backup = collect_backup(node.keyring.directory, 0)
    note_backup(backup, node.keyring.directory)
    return backup


def has_ready(node, step, count):
    rotation = node.rotation.record.rotation
    return rotation is not None and (rotation.step, len(rotation.ready)) == (step, count)


async def connects(credentials, target):
    """Returns whether a gateway with these credentials, which trusts the target, is accepted as their node."""
    trusted = (*credentials.authorities, *target.member.identity.credentials.authorities)
    credentials = PeerCredentials(credentials.certificate, credentials.key, trusted)
    book = AddressBook(credentials.name.node, lambda: target.layout)
    async with open_peer_transport(
        credentials, ShiftedRuntime(), "", book, is_gateway=True
    ) as transport:
        try:
            await transport.open_stream(target.core.me)
        except PeerDownError as error:
            return MUST_CLAIM in str(error)
    return True


@pytest.mark.long
async def test_the_old_authority_admits_only_members_that_have_not_switched_yet(tmp_path):
    async with start(tmp_path, "first") as first:
        old, now_ms = first.member.identity, ShiftedRuntime().wall_ms()
        async with start(tmp_path, "late", first) as late:
            await first.rotation.start(master_key=False, authority=True)
            await until(lambda: has_ready(first, "prepare", 2))
            entry = NodeEntry(7, "127.0.0.1:1", supported_level=SUPPORTED_LEVEL)
            with pytest.raises(UnavailableError, match="about to be replaced"):
                await first.member.join_server.admit(
                    JoiningNode(entry=entry, drives=(), token=None)
                )
        back_up(first)
        await until(lambda: has_ready(first, "activate", 1))

        assert first.member.identity.credentials.key != old.credentials.key
        assert await connects(late.member.identity.credentials, first)
        assert not await connects(old.credentials, first)
        for name in first.core.me, late.core.me:
            forged = issue(old.authority, name, cluster=first.layout.cluster, now_ms=now_ms)
            assert not await connects(forged, first)

        async with start(tmp_path, "joins", first), start(tmp_path, "late") as again:
            await until(lambda: first.rotation.record.rotation is None)
            assert again.member.identity.authority == first.member.identity.authority
        assert await connects(again.member.identity.credentials, first)
        assert not await connects(late.member.identity.credentials, first)
        assert len(first.member.transport.credentials.authorities) == 1
    assert [path.name for path in tmp_path.glob("*/state/*.pem.*")] == []


@pytest.mark.long
async def test_a_member_returns_from_the_new_backup_even_after_a_start_from_the_old_one(
    tmp_path, is_recorded
):
    async with start(tmp_path, "first") as first:
        outdated = back_up(first)
        async with start(tmp_path, "second", first) as second:
            await first.rotation.start(master_key=True, authority=True)
            await first.rotation.confirm()
            backup, state = back_up(first), second.keyring.directory
            await until(lambda: first.rotation.record.rotation is None)
            key = second.member.identity.credentials.key
        shutil.rmtree(state.path)
        restore_backup(outdated, state)
        if is_recorded:
            await fails_to_start("older than the last rotation", start(tmp_path, "second"))
        else:
            async with start(tmp_path, "second") as second:
                assert second.waits is not None
                assert "older than the last rotation" in second.describe_outdated_secrets()
        shutil.rmtree(state.path)
        restore_backup(backup, state)
        async with start(tmp_path, "second") as second:
            assert second.waits is None
        assert second.member.identity.credentials.key == key
        assert state.list_keys() == [first.core.vault.key]


@pytest.mark.long
async def test_an_outdated_backup_never_silently_restores_an_authority(tmp_path, is_recorded):
    async with start(tmp_path, "first") as first:
        outdated, state = back_up(first), first.keyring.directory
        backup = await rotate(first)
        assert (first.describe_outdated_secrets(), describe_other_authority(backup, state)) == (
            "",
            "",
        )
    assert "the backup is older" in describe_other_authority(outdated, state)
    assert judge_last_backup(state) == "current"
    note_backup(outdated, state)
    assert judge_last_backup(state) == "outdated"
    shutil.rmtree(state.path)
    restore_backup(outdated, state)
    if is_recorded:
        await fails_to_start("older than the last rotation", start(tmp_path, "first"))
        return
    async with start(tmp_path, "first") as first:
        await until(first.describe_outdated_secrets)
        assert "older than the last rotation" in (await describe_cluster(first)).warnings[0]
        await rotate(first)
        assert first.describe_outdated_secrets() == ""


@pytest.mark.long
async def test_the_backup_of_the_last_rotation_but_one_is_refused(tmp_path, is_recorded):
    async with start(tmp_path, "first") as first, start(tmp_path, "second", first):
        outdated, state = await rotate(first), first.keyring.directory
        await rotate(first)
    shutil.rmtree(state.path)
    restore_backup(outdated, state)
    await fails_to_start("older than the last rotation", start(tmp_path, "first"))


@pytest.mark.parametrize("is_recorded", [False], indirect=True)
async def test_a_retired_master_key_is_reported_and_not_replaced(tmp_path, is_recorded):
    async with start(tmp_path, "first") as first:
        outdated, state = back_up(first), first.keyring.directory
        backup = await rotate(first, master_key=True)
    shutil.rmtree(state.path)
    restore_backup(outdated, state)
    async with start(tmp_path, "first") as first:
        assert "older than the last rotation" in first.describe_outdated_secrets()
        with pytest.raises(ConfigError, match="nothing was replaced"):
            await first.replace_master_key()
        state.lock()  # as the process of a node does
        with pytest.raises(ConfigError, match="Stop the node"):
            restore_backup(backup, state)
        state.key_path.unlink()
        assert await first.replace_master_key() is not None


@pytest.mark.long
async def test_a_rotation_that_began_before_a_revocation_ends_but_does_not_count(tmp_path):
    async def is_warned(text):
        return text in " ".join((await describe_cluster(first)).warnings)

    async with start(tmp_path, "first") as first, start(tmp_path, "stolen", first) as stolen:
        await first.rotation.start(master_key=True, authority=True)
        await first.rotation.confirm()
        await until(lambda: has_ready(first, "prepare", 2))
        client = first.core.peers.node(stolen.core.me)
        await client.wait_up()
        await revoke(first, str(stolen.core.me), force=False, is_plan=False)
        await until(lambda: stolen.is_removed and not client.is_up)
        assert not await connects(stolen.member.identity.credentials, first)
        assert await is_warned("may also have those of the rotation in progress")
        back_up(first)
        await until(lambda: first.rotation.record.rotation is None)
        assert await is_warned("rotate master-key authority --backup")
        await rotate(first)
        assert await is_warned("rotate master-key --backup")
        await rotate(first, master_key=True)
        assert not await is_warned("still knows")


async def test_a_cancelled_rotation_leaves_no_trust_behind(tmp_path):
    async with start(tmp_path, "first") as first:
        before = first.member.identity
        await first.rotation.start(master_key=False, authority=True)
        await until(lambda: len(first.member.transport.credentials.authorities) == 2)
        await first.rotation.cancel()
        await until(lambda: first.member.identity == before)
    assert list(tmp_path.glob("*/state/*.pem.*")) == []


class CrashError(Exception):
    pass


@pytest.mark.parametrize("renames", range(4))
def test_a_crash_never_leaves_the_old_key_with_the_new_authority(tmp_path, monkeypatch, renames):
    old = make_identity(tmp_path, bytes(16), 1, 0)
    new, rename, left = make_authority(bytes(16), 0), Path.replace, iter(range(renames))
    authority_files.write_next_authority(tmp_path, new)

    def rename_or_crash(path, target):
        if next(left, None) is None:
            raise CrashError
        return rename(path, target)

    with monkeypatch.context() as patch:
        patch.setattr(Path, "replace", rename_or_crash)
        with pytest.raises(CrashError):
            authority_files.activate_next_authority(tmp_path, with_new_key=True)
    authority_files.finish_activation(tmp_path)
    found = read_identity(tmp_path) or recover_identity(tmp_path, old.name, 0, has_peers=True)
    assert (
        (found.authority == new) == (found.credentials.key != old.credentials.key) == (renames == 3)
    )
    assert found.credentials.authorities == (old.authority.certificate, new.certificate)
