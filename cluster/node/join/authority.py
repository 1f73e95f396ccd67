"""Keeps this node's certificate authority (CA), key and certificate in step with a rotation (ADR 68)."""

from collections.abc import Awaitable, Callable, Sequence
from functools import partial
from pathlib import Path

import attrs
import trio
from msgspec.structs import replace

from cluster.access.rotation import Rotation, RotationRecord
from cluster.base.errors import ConfigError, UnavailableError
from cluster.layout.members import NodeEntry
from cluster.layout.names import name_of
from cluster.node.core import Core
from cluster.node.join.member import ClusterMember
from cluster.node.join.peer_identity import read_authority, read_identity, recover_identity
from cluster.state.authority_files import (
    activate_next_authority,
    forget_authorities,
    list_trusted,
    read_next_authority,
    write_next_authority,
)
from cluster.transport.tls.identity import Authority, fingerprint, make_authority

_PIN_SECONDS = 10.0


@attrs.frozen
class AuthorityKeeper:
    """The CA of one node. `member` is None without a peer port, and the CA is then only a file.

    The coroutines raise ConfigError, UnavailableError and OSError.
    """

    _core: Core
    _state: Path
    _member: ClusterMember | None
    _ask_peers: Callable[[], Awaitable[Sequence[Authority]]]

    async def read(self) -> Authority | None:
        """Returns the current CA. A store that has had neither peers nor a backup has none."""
        authority = await self._core.runtime.offload(partial(read_authority, self._state))
        return authority if authority is not None and authority.is_intact else None

    async def list_held(self) -> list[Authority]:
        """Returns the next CA and the current one, as far as they exist."""
        following = await self._core.runtime.offload(partial(read_next_authority, self._state))
        return [authority for authority in (following, await self.read()) if authority is not None]

    async def begin(self, rotation: Rotation) -> Rotation:
        """Makes a new CA and stores it beside the current one. Returns the rotation to it."""
        core = self._core
        current = await self.read()
        if current is None:
            raise ConfigError(
                "this store has no certificate authority to rotate: it gets one with its first peer port or backup"
            )
        old = fingerprint(current.certificate)
        peers = [
            entry
            for entry in core.layout.nodes
            if entry.node not in {core.me, *core.layout.excluded}
        ]
        # While two CAs are trusted, the older one is accepted only with a pinned key.
        if unpinned := [
            name_of(core.layout, entry.node) for entry in peers if not entry.pinned_key(old)
        ]:
            raise UnavailableError(
                f"these nodes have not run with the current certificate authority yet: {', '.join(unpinned)}. Start "
                "them, or retire and remove them, or revoke them"
            )
        new = make_authority(core.layout.cluster, core.runtime.wall_ms())
        await core.runtime.offload(partial(write_next_authority, self._state, new))
        return replace(rotation, new_authority=fingerprint(new.certificate), old_authority=old)

    async def follow(self, record: RotationRecord) -> None:
        """Brings the CA's files and the peer port in line with the present step of a rotation, or with its end."""
        rotation = record.rotation
        rotates_authority = rotation is not None and bool(rotation.new_authority)
        current = await self.read()
        if current is None:
            if rotates_authority and self._member is not None:
                raise ConfigError(
                    f"the certificate authority in {self._state} is missing or damaged"
                )
            return
        await self._update_files(record, current)
        if self._member is not None:
            await self._reload(self._member)
            if rotates_authority:
                await self._wait_for_pin(self._member)

    async def _update_files(self, record: RotationRecord, current: Authority) -> None:
        """Stores the next CA, makes it the current one, and forgets the others, each as soon as the record says so."""
        rotation = record.rotation
        step = None if rotation is None else rotation.step
        offload = self._core.runtime.offload
        # A node that has neither the old CA nor the new one is of a fork, of `cluster new-authority` or of an outdated
        # backup, and must not switch.
        has_old_authority = rotation is not None and rotation.old_authority == fingerprint(
            current.certificate
        )
        if rotation is not None and has_old_authority:
            await self._store_next(rotation.new_authority)

        following = await offload(partial(read_next_authority, self._state))
        is_next_in_force = (
            following is not None and fingerprint(following.certificate) == record.authority
        )
        # Outside a rotation, the peers would not switch with this node.
        if is_next_in_force and (has_old_authority or len(self._core.layout.members) == 1):
            await offload(partial(activate_next_authority, self._state, with_new_key=True))

        awaits_activation = has_old_authority and step == "prepare"
        if not awaits_activation:
            keeps_previous = step not in {None, "prepare", "drop"}
            await offload(partial(forget_authorities, self._state, keeps_previous=keeps_previous))

    async def _store_next(self, wanted: bytes) -> None:
        """Fetches the CA with the fingerprint `wanted` from the peers and stores it, unless this node has it."""
        if any(fingerprint(held.certificate) == wanted for held in await self.list_held()):
            return
        for offered in await self._ask_peers():
            if offered.is_intact and fingerprint(offered.certificate) == wanted:
                await self._core.runtime.offload(
                    partial(write_next_authority, self._state, offered)
                )
                return
        raise UnavailableError("no node that answers has the new certificate authority")

    async def _reload(self, member: ClusterMember) -> None:
        """Makes the node use the CAs that its state directory holds."""
        runtime = self._core.runtime
        held = member.identity
        current = await self.read()
        if current is None:
            return
        trusted = await runtime.offload(partial(list_trusted, self._state, current))
        if (current, trusted) != (held.authority, held.credentials.authorities):
            identity = await runtime.offload(
                lambda: (
                    read_identity(self._state)
                    or recover_identity(self._state, held.name, runtime.wall_ms(), has_peers=True)
                )
            )
            await member.replace_identity(identity)

    async def _wait_for_pin(self, member: ClusterMember) -> None:
        """Waits until the layout pins this node's key under its present CA. Raises UnavailableError after 10 s."""
        core = self._core
        identity = member.identity
        authority = fingerprint(identity.authority.certificate)

        def is_pinned(entry: NodeEntry) -> bool:
            return entry.node == core.me and entry.authority == authority

        with trio.move_on_after(_PIN_SECONDS):
            while not any(map(is_pinned, core.layout.nodes)):
                await core.agreement.wait_changed()
            return
        raise UnavailableError("the layout does not pin the new key of this node yet")
