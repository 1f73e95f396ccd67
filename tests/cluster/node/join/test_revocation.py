"""Real nodes in one process: what a removed node can do with its secrets, and how a member gets its key back."""

import shutil
from functools import partial

import pytest

from cluster.admin.api.base import AdminCaller
from cluster.admin.api.nodes import CreateJoinToken
from cluster.admin.service import AdminContext
from cluster.membership.addresses import AddressBook
from cluster.node.join.key_copies import KEY_COPY_FILE
from cluster.node.join.token_uses import use_token
from cluster.node.join.tokens import TokenError, decode_token
from cluster.state.backup import create_authority
from cluster.state.directory import AUTHORITY_FILE, CERTIFICATE_KEY_FILE, StateDirectory
from cluster.topology.changes.members import remove_node
from cluster.transport.base import PeerDownError, PeerRefusedError
from cluster.transport.peer_transport import open_peer_transport
from cluster.transport.tls.identity import fingerprint
from ext.identity.authenticator import Authenticator
from ext.identity.join_tokens import CREATE_JOIN_TOKEN
from tests.support.node.joined_nodes import fails_to_start, start
from tests.support.node.shifted_clock import ShiftedRuntime
from tests.support.transport.calls import in_time
from tests.support.transport.networks import issue
from tests.support.waiting import until


@in_time
async def test_a_removed_node_cannot_connect_under_any_identity_or_with_a_token(tmp_path):
    async with start(tmp_path, "first") as first, start(tmp_path, "stays", first) as stays:
        core, token = first.core, first.member.join_server.make_token(uses=5, seconds=600)
        async with start(tmp_path, "removed", first, token) as removed:
            gone = removed.core.me
            await until(lambda: core.is_up(gone) and stays.core.is_up(gone))
            await core.agreement.propose(core.registers, partial(remove_node, node=gone))
            await until(lambda: removed.is_removed and not removed.member.transport.statuses())
        assert removed.layout.token_salt != first.layout.token_salt

        runtime, authority = ShiftedRuntime(), removed.member.identity.authority
        book = AddressBook(gone, lambda: removed.layout)
        for name, target in ((gone, first), (stays.core.me, first), (core.me, stays)):
            forged = issue(authority, name, cluster=core.layout.cluster, now_ms=runtime.wall_ms())
            async with open_peer_transport(forged, runtime, "", book) as transport:
                with pytest.raises(PeerDownError) as caught:
                    await transport.open_stream(target.core.me)
            assert isinstance(caught.value, PeerRefusedError) == (name == gone)

        for stolen in (token, removed.member.join_server.make_token(uses=1, seconds=600)):
            await fails_to_start("revoked", start(tmp_path, "thief", first, stolen))
        # A seed that has missed the removal accepts the token at first.
        first.member.join_server._token_salt = bytes
        await fails_to_start("revoked", start(tmp_path, "thief", first, token))
        async with start(tmp_path, "new", stays):
            assert len(first.layout.nodes) == 3


@pytest.mark.long
@in_time
async def test_a_member_gets_its_key_back_from_its_drives_or_by_a_new_authority(tmp_path):
    state, copy = tmp_path / "second/state", tmp_path / "second/drive" / KEY_COPY_FILE
    async with start(tmp_path, "first") as first:
        async with start(tmp_path, "second", first) as second:
            key = second.member.identity.credentials.key
        assert b"PRIVATE KEY" not in copy.read_bytes()
        (state / CERTIFICATE_KEY_FILE).unlink()
        async with start(tmp_path, "second") as second:
            assert second.member.identity.credentials.key == key
            assert second.core.is_up(first.core.me)
        (state / CERTIFICATE_KEY_FILE).write_text("damaged")
        copy.write_text("damaged")
        await fails_to_start("new-authority", start(tmp_path, "second"))
    (state / AUTHORITY_FILE).unlink()
    made = create_authority(StateDirectory(state), first.layout.cluster, ShiftedRuntime().wall_ms())
    shutil.copy(made, tmp_path / "first/state")
    async with start(tmp_path, "first") as first, start(tmp_path, "second") as second:
        assert second.member.identity.credentials.key != key
        authority = fingerprint(second.member.identity.authority.certificate)
        await until(lambda: all(node.pinned_key(authority) for node in first.layout.nodes))


@in_time
async def test_a_join_token_is_revoked_with_any_credential_that_it_derives_from(tmp_path):
    async with start(tmp_path, "first") as first:
        issuer = Authenticator(first.core)
        await first.directory.add_user("ops", ["consoleAdmin"])
        ops = await issuer.as_user("ops", await issuer.root())
        maker = await issuer.create_token(ops, label="nodes", seconds=600)
        context = AdminContext(first, AdminCaller("token", "user/ops"), maker)
        token = (await CREATE_JOIN_TOKEN.handler(context, CreateJoinToken(5, 86400))).token
        assert decode_token(token).expires_ms == pytest.approx(maker.expires_ms, abs=5000)
        async with start(tmp_path, "second", first, token):
            await first.keyring.rotate_root()
            assert await issuer.find_bearer(maker.bearer) is None
            await fails_to_start(
                "made the token was revoked", start(tmp_path, "thief", first, token)
            )


@in_time
async def test_a_clock_that_was_ahead_does_not_renew_a_used_token(tmp_path):
    async with start(tmp_path, "first") as first:
        core, server = first.core, first.member.join_server
        used = decode_token(server.make_token(uses=1, seconds=600))
        await use_token(core, used, b"first key")
        core.runtime.jumped_ms = 24 * 3600 * 1000
        await until(lambda: core.clock_verdict().doubt)
        await use_token(core, decode_token(server.make_token(uses=1, seconds=600)), b"second key")
        core.runtime.jumped_ms = 0
        with pytest.raises(TokenError, match="used up"):
            await use_token(core, used, b"third key")
