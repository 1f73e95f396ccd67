"""Starts a rotation of the cluster's secrets, and does this node's part in each of its steps (ADR 68).

All progress is in the rotation register, and every step can be repeated. So any node may crash at any time, and the
command that has started the rotation need not go on running.
"""

from collections.abc import Callable, Sequence
from contextlib import suppress
from functools import partial

import msgspec
import trio
from msgspec.structs import replace

from cluster.access.keyring import ClusterKeys
from cluster.access.rewrap import rewrap_records
from cluster.access.rotation import Rotation, RotationRecord, rotation_document
from cluster.base.activity import ActivityWatch
from cluster.base.errors import ClusterError, ConfigError, ExistsError, UnavailableError
from cluster.base.meters import GaugeMeter
from cluster.base.wakeups import wait_for_any
from cluster.node.core import Core
from cluster.node.join.authority import AuthorityKeeper
from cluster.node.join.member import ClusterMember
from cluster.node.join.outdated_authority import describe_undone_rotation
from cluster.rpc import messages as rpc
from cluster.rpc.errors import CALL_ERRORS
from cluster.rpc.node import RemoteNode
from cluster.state.backup import is_backed_up
from cluster.transport.tls.identity import Authority

_IDLE_SECONDS = 5.0  # between two reads of the register, unless the node rests
_BUSY_SECONDS = 0.5  # likewise, during a rotation
_CHECK_SECONDS = 300.0  # between two checks of a key server that works
_MAX_PROBLEM = 500  # characters
_IN_PROGRESS = GaugeMeter(
    "rotation_in_progress",
    "1 while a rotation of the cluster's secrets has not ended.",
    is_summed=False,
)
_ROTATED = GaugeMeter(
    "secret_rotated_timestamp_seconds",
    "When a secret of the cluster was last rotated, or 0 if it never was.",
    "secret",
    is_summed=False,
)


class RotationAdvanced(msgspec.Struct, frozen=True):
    """Event: this node has done a step of a rotation. The step after the last is "done"."""

    step: str


class RotationStalled(msgspec.Struct, frozen=True):
    """Event: this node cannot do a step of a rotation. It keeps trying."""

    step: str
    reason: str


class SecretRotation:
    """The rotations of the cluster, as one node takes part in them."""

    def __init__(
        self,
        core: Core,
        keyring: ClusterKeys,
        member: ClusterMember | None,
        on_change: Callable[[], None],
    ) -> None:
        """`on_change` is called when the node's secrets may have changed."""
        self._core = core
        self._keyring = keyring
        self._state = keyring.directory
        self._master_key = keyring.master_key
        self.authority = AuthorityKeeper(
            core, self._state.path, member, partial(_fetch_authorities, core)
        )
        self._on_change = on_change
        self._document = rotation_document(core.registers)
        self.record = RotationRecord()  # as last read
        self.has_read = False  # whether `record` is from the register
        # The warning that this node's authority is from before the last rotation.
        self.rollback = ""
        # Identifies the state of the register for which this node has last done its part.
        self._done: tuple[object, ...] | None = None
        self._problem = ""
        self._check_at = 0.0
        self._working = trio.Lock()
        self._woken = trio.Event()
        core.server.share_secrets = self._share_secrets

    # -- for operators

    async def read(self) -> RotationRecord:
        """Reads the register from a quorum. Raises UnavailableError."""
        return await self._document.read()

    async def start(
        self, *, master_key: bool, authority: bool = False, on_server: bool | None = None
    ) -> None:
        """Starts to rotate these secrets. Raises ConfigError, UnavailableError, or ExistsError during a rotation.

        `on_server` says whether the key server wraps the new master key. By default it does if it wraps the old one.
        A move to the server also rotates the certificate authority.
        """
        core = self._core
        _refuse_second(await self.read())  # without waiting for a long step
        async with self._working:
            before = await self.read()
            _refuse_second(before)
            await core.directory.access_keys.check_master_key()
            rotation = Rotation(
                "prepare", core.runtime.wall_ms(), revocations=len(core.layout.revoked)
            )
            wrapped_keys = before.wrapped_keys
            try:
                await self._do_step(before)
                self._done = None  # so that new secrets are removed again if the start fails
                was_on_server = self._master_key.is_wrapped(core.vault.key)
                # An index and its log keep deleted records for a while. One of them is the escrowed master key, which
                # the key of the authority decrypts, and which in turn decrypts the former copies of all secrets.
                moves_to_server = on_server and not was_on_server
                if moves_to_server and await self.authority.read() is not None:
                    authority = True
                if authority:
                    rotation = await self.authority.begin(rotation)
                if master_key:
                    rotation, key, wrapped = await self._master_key.begin(
                        rotation, on_server=was_on_server if on_server is None else on_server
                    )
                    if wrapped:
                        wrapped_keys += ((rotation.new_key, wrapped),)
                    await core.key_encryption_keys.prepare_for(key)
            except OSError as error:
                raise ConfigError(f"the new secrets cannot be stored: {error}") from error

            def begin(now: RotationRecord) -> RotationRecord:
                if now != before:
                    raise ExistsError("another rotation has just been started")
                return replace(now, rotation=rotation, wrapped_keys=wrapped_keys)

            await self._change(begin)

    async def confirm(self) -> None:
        """Allows the old secrets to be dropped. Raises ConfigError or UnavailableError."""
        await self._change(
            lambda now: replace(now, rotation=replace(_require_rotation(now), is_confirmed=True))
        )

    async def cancel(self) -> None:
        """Ends a rotation whose new secrets are not in use yet. Raises ConfigError or UnavailableError."""

        def cancel(now: RotationRecord) -> RotationRecord:
            if _require_rotation(now).step != "prepare":
                raise ConfigError(
                    "the new secrets are in use already, so the rotation can only be finished: run "
                    "`storectl cluster rotate`"
                )
            return now.cancelled()

        await self._change(cancel)

    async def _change(self, change: Callable[[RotationRecord], RotationRecord]) -> None:
        self.record = await self._document.update(change)
        self._woken.set()

    # -- the steps

    async def run(self, is_serving: Callable[[], bool]) -> None:
        """Follows the register until cancelled, whenever the node has finished its start."""
        watch = ActivityWatch(self._core.activity)  # a change of the register is a commit
        while True:
            self._woken = trio.Event()
            is_current = False
            if is_serving():
                async with self._working:
                    with suppress(UnavailableError):
                        await self._follow_register()
                        is_current = True
                await self._check_key_server()
            _IN_PROGRESS.set(int(self.record.rotation is not None))
            _ROTATED.set(self.record.key_rotated_ms / 1000, ("master-key",))
            _ROTATED.set(self.record.authority_rotated_ms / 1000, ("authority",))
            with trio.move_on_after(_BUSY_SECONDS if self.record.rotation else _IDLE_SECONDS):
                await self._woken.wait()
            if is_current and self._is_settled:
                await wait_for_any(watch.rest, self._woken.wait)

    @property
    def _is_settled(self) -> bool:
        """Whether no rotation is in progress, and nothing has to be tried again."""
        return not (self.record.rotation or self._problem or self._master_key.server_problem)

    async def _check_key_server(self) -> None:
        """Tests the key server every five minutes, or each time while it fails, but not during a rotation."""
        is_due = self._master_key.server_problem or trio.current_time() >= self._check_at
        if self.record.wrapped_keys and self.record.rotation is None and is_due:
            self._check_at = trio.current_time() + _CHECK_SECONDS
            await self._master_key.check_server(self.record)

    async def _follow_register(self) -> None:
        """Reads the register, does this node's part of the step, and then ends the step or reports how it went."""
        record = await self.read()
        self.record = record
        self.has_read = True
        rotation = record.rotation
        problem = ""
        try:
            await self._do_step(record)
            if rotation is not None and await self._advance(record, rotation):
                return
        except (ClusterError, OSError) as error:
            problem = str(error)[:_MAX_PROBLEM]
        if problem and problem != self._problem:
            self._core.runtime.emit(RotationStalled(rotation.step if rotation else "done", problem))
        self._problem = problem
        if rotation is not None:
            await self._report(record, rotation, problem)

    async def _do_step(self, record: RotationRecord) -> None:
        """Brings the secrets of this node and its gateways in line with the record, unless it has done so already."""
        position = (*record.position, len(record.retired_keys), record.authority)
        if position == self._done:
            return
        if record != RotationRecord():
            await self._keyring.follow_rotation(record)
        await self.authority.follow(record)
        held = await self.authority.read()
        self.rollback = "" if held is None else describe_undone_rotation(record, held)
        self._on_change()
        gateway_reports = await self._core.gateways.sync()
        if None in gateway_reports:
            raise UnavailableError("a gateway of this node does not answer")
        if record.rotation is not None or self._done is not None:
            step = record.rotation.step if record.rotation else "done"
            self._core.runtime.emit(RotationAdvanced(step))
        self._done = position

    async def _report(self, record: RotationRecord, rotation: Rotation, problem: str) -> None:
        """Records that this node has done the step, or its `problem`, and whether the new secrets have a backup."""
        has_backup = rotation.has_backup or await self._core.runtime.offload(
            partial(is_backed_up, self._state, rotation.new_key, rotation.new_authority)
        )

        def report(now: RotationRecord) -> RotationRecord:
            if now.rotation is None or now.position != record.position:
                return now
            reported = now.rotation.with_report(self._core.me, problem, has_backup=has_backup)
            return replace(now, rotation=reported)

        if report(record) != record:
            await self._change(report)

    async def _advance(self, record: RotationRecord, rotation: Rotation) -> bool:
        """Ends the step if that is due and falls to this node, and returns whether it has tried to."""
        core = self._core
        others = set(core.layout.members) - {core.me}
        if not rotation.may_advance(others):
            return False
        # The task falls to the node with the lowest id that is up.
        if any(node < core.me and core.is_up(node) for node in others):
            return False
        if rotation.step in {"rewrap", "confirm"}:
            # Rewrapping runs at the end of both steps. The second run finds what was written during the first.
            await core.key_encryption_keys.rewrap()
            await rewrap_records(core.directory)
            await self._master_key.remove_escrow()
        # A node that joins after this read of the layout reads this step or a later one before it serves.
        others = set((await core.agreement.refresh(core.registers)).members) - {core.me}

        def advance(now: RotationRecord) -> RotationRecord:
            is_due = now.rotation is not None and now.rotation.may_advance(others)
            is_same = now.position == record.position
            return now.advanced(core.runtime.wall_ms()) if is_due and is_same else now

        await self._change(advance)
        return True

    async def _share_secrets(self) -> rpc.Secrets:
        """Returns the master keys and certificate authorities that this node hands to a member that asks."""
        authorities = [(held.certificate, held.key) for held in await self.authority.list_held()]
        return rpc.Secrets(tuple(await self._master_key.list_for_peers()), tuple(authorities))


async def fetch_master_keys(core: Core) -> Sequence[bytes]:
    """Returns the master keys of all peers that answer."""
    return [key for secrets in await _fetch_secrets(core) for key in secrets.master_keys]


async def _fetch_authorities(core: Core) -> Sequence[Authority]:
    return [
        Authority(*pair) for secrets in await _fetch_secrets(core) for pair in secrets.authorities
    ]


async def _fetch_secrets(core: Core) -> list[rpc.Secrets]:
    replies = []

    async def ask(peer: RemoteNode) -> None:
        with suppress(*CALL_ERRORS):
            reply = await peer.ask(rpc.FetchSecrets())
            if isinstance(reply, rpc.Secrets):
                replies.append(reply)

    async with trio.open_nursery() as nursery:
        for peer in core.peers.known():
            if peer.is_up:
                nursery.start_soon(ask, peer)
    return replies


def _require_rotation(record: RotationRecord) -> Rotation:
    if record.rotation is None:
        raise ConfigError("no rotation is in progress")
    return record.rotation


def _refuse_second(record: RotationRecord) -> None:
    if record.rotation is not None:
        raise ExistsError("a rotation is in progress: `storectl cluster rotate` continues it")
