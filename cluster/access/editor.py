"""Changes the records of identities and their permissions, and notifies the peers of each change.

A change is one compare-and-set on one register. Once it is acknowledged, it takes effect immediately on every node that
received the notification, and on all other nodes when their lease expires (ADR 9).
"""

from collections.abc import Awaitable, Callable, Iterable, Sequence
from contextlib import suppress
from random import Random
from typing import Any, Literal, cast

import attrs
import msgspec
import trio
from msgspec.structs import asdict, replace

from cluster.access.credentials import AccessKeyLookup
from cluster.access.records import AccessKey, Record, document_name
from cluster.access.registers import read_record, remove_record, write_record
from cluster.base.clock import Ballot
from cluster.base.errors import (
    ExistsError,
    NotFoundError,
    OutcomeUnknownError,
    PreconditionError,
    UnavailableError,
)
from cluster.base.runtime import Runtime
from cluster.metadata.register_client import RegisterClient
from cluster.rpc.errors import CALL_ERRORS
from cluster.rpc.node import RemoteNode
from cluster.state.secrets import Vault

_MAX_TRIES = 8
Notify = Callable[[Sequence[bytes]], Awaitable[None]]


async def notify_no_peers(_names: Sequence[bytes]) -> None:
    """Does nothing. It is the `notify` callback of a node without peers."""


def notify_peers(peers: Callable[[], Iterable[RemoteNode]]) -> Notify:
    """Returns a `notify` callback that invalidates the registers on all reachable peers concurrently.

    Unreachable peers read the registers again when their lease expires.
    """

    async def notify(names: Sequence[bytes]) -> None:
        async with trio.open_nursery() as nursery:
            for peer in peers():
                if peer.is_up:
                    nursery.start_soon(_notify_peer, peer, names)

    return notify


async def _notify_peer(peer: RemoteNode, names: Sequence[bytes]) -> None:
    with suppress(*CALL_ERRORS):
        await peer.invalidate_documents(names)


def rewrap_record[R: Record](record: R, vault: Vault, rng: Random) -> R:
    """Returns the record with all its secrets encrypted by the current master key, if a rotation is in progress.

    Every field of bytes is offered to `Vault.rewrap`, at any depth, so that no secret is forgotten. That leaves all
    bytes alone which the previous master key has not encrypted.
    """

    def visit(value: Any) -> Any:
        if isinstance(value, bytes):
            return vault.rewrap(value, rng)
        if isinstance(value, tuple):
            return tuple(map(visit, value))
        if isinstance(value, msgspec.Struct):
            return replace(value, **{name: visit(field) for name, field in asdict(value).items()})
        return value

    is_rotating = vault.is_open and vault.keys.previous
    return cast("R", visit(record)) if is_rotating else record


class AccessChanged(msgspec.Struct, frozen=True):
    """The event that a record of cluster.access.records was changed. It contains no secrets."""

    record: str  # such as "user/ann"
    outcome: Literal["unknown"] | None = None  # set if the change may not have been stored


@attrs.frozen
class RecordEditor:
    """Reads and changes single records.

    Every method may raise QuorumError, in which case nothing has changed, or OutcomeUnknownError.
    """

    registers: RegisterClient
    runtime: Runtime
    vault: Vault
    _credentials: AccessKeyLookup
    _notify: Notify

    async def read[R: Record](self, name: bytes, kind: type[R]) -> tuple[R, Ballot]:
        """Returns a record and its version ballot. Raises NotFoundError."""
        stored = await read_record(self.registers, name, kind)
        if stored is None:
            what, _, subject = name.decode().removeprefix("access/").partition("/")
            raise NotFoundError("access key" if kind is AccessKey else what, subject)
        return stored

    async def create(self, record: Record, otherwise: str) -> None:
        """Writes a new record. Raises ExistsError with the message `otherwise` if its register is taken."""
        try:
            await self.write(record, None)
        except PreconditionError:
            raise ExistsError(otherwise) from None

    async def change[R: Record](self, name: bytes, kind: type[R], change: Callable[[R], R]) -> None:
        """Replaces a record by the result of `change`, which may be called again. Raises NotFoundError."""
        for _ in range(_MAX_TRIES):
            record, version_ballot = await self.read(name, kind)
            try:
                return await self.write(change(record), version_ballot)
            except PreconditionError:
                continue  # another request has changed the record
        raise UnavailableError(f"{name.decode()} is being changed concurrently: try again")

    async def put[R: Record](
        self, name: bytes, kind: type[R], make: Callable[[R | None], R]
    ) -> None:
        """Like `change`, but `make` gets None if the record does not exist. An equal record is not written."""
        for _ in range(_MAX_TRIES):
            old, version_ballot = await read_record(self.registers, name, kind) or (None, None)
            with suppress(PreconditionError):  # another request has changed the record
                new = make(old)
                if new != old:
                    await self.write(new, version_ballot)
                return
        raise UnavailableError(f"{name.decode()} is being changed concurrently: try again")

    async def remove[R: Record](self, name: bytes, kind: type[R], *, notify: bool = True) -> R:
        """Removes a record. Notifying the peers can be skipped if the record no longer has any effect."""
        for _ in range(_MAX_TRIES):
            record, version_ballot = await self.read(name, kind)
            try:
                await remove_record(self.registers, name, version_ballot)
            except PreconditionError:
                continue
            except OutcomeUnknownError:
                await self.announce(name, certain=False)
                raise
            if notify:
                await self.announce(name)
            else:
                self._credentials.invalidate([name])
            return record
        raise UnavailableError(f"{name.decode()} is being changed concurrently: try again")

    async def write(self, record: Record, over: Ballot | None) -> None:
        """Writes a record, and announces the change. Raises PreconditionError if the register is not as expected.

        `over` is the version ballot of the record to replace, or None if there must be none.
        """
        # The caller may have encrypted a secret before a rotation activated another master key.
        record = rewrap_record(record, self.vault, self.runtime.rng)
        try:
            await write_record(self.registers, record, over)
        except OutcomeUnknownError:
            await self.announce(document_name(record), certain=False)
            raise
        await self.announce(document_name(record))

    async def announce(self, name: bytes, *, certain: bool = True) -> None:
        """Reports that a register has changed, and makes this process and its peers drop their cached copies.

        `certain` is False if the outcome of the write is unknown. It waits for the peers for at most one lease, because
        their copies have expired by then.
        """
        record = name.decode().removeprefix("access/")
        self.runtime.emit(AccessChanged(record, None if certain else "unknown"))
        self._credentials.invalidate([name])
        with trio.move_on_after(self._credentials.leases.settings.lease):
            await self._notify([name])
