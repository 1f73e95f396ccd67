"""The tiers of one process, as the object store uses them. It finds their remotes, and translates the errors."""

from collections.abc import AsyncIterable, AsyncIterator, Collection
from contextlib import asynccontextmanager

import attrs
import trio

from cluster.admin.api.tiers import TierLocation
from cluster.base.errors import ConfigError, CorruptError, NotFoundError
from cluster.base.ids import DataId
from cluster.base.timeouts import move_on_after_waiting
from cluster.node.coordinator import Coordinator
from cluster.objects.tier_format import copy_name
from cluster.objects.tier_storage import CopyContent, TierUnavailableError
from ext.remotes.registry import RemoteClients
from ext.tier.expiring_rules import find_expiring_rules
from ext.tier.registry import TIERS
lazy from ext.tier.copies import RemoteCopy
lazy from s3.remote import RemoteError, RemoteObject

_DELETE_SECONDS = 60.0
_TEST_SECONDS = 30.0
_TEST_DATA = b"storectl has written this object to test a tier, and has failed to delete it.\n"


class RemoteTiers:
    """Implements TierStorage. Close it with `aclose`."""

    def __init__(self, core: Coordinator, part_bytes: int) -> None:
        self._core = core
        self._part_bytes = part_bytes
        self._registry = core.registries.of(TIERS)
        self._clients = RemoteClients(core)

    async def aclose(self) -> None:
        """Closes the idle connections."""
        await self._clients.aclose()

    async def list_tiers(self) -> Collection[str]:
        """See TierStorage."""
        return await self._registry.all()

    async def write(self, tier: str, copy_id: DataId, content: CopyContent) -> None:
        """See TierStorage."""
        self._require_ownership(tier)
        entry = (await self._registry.read()).get(tier)
        if entry is None or entry.settings.removal:
            raise TierUnavailableError(tier, "it is removed, or being removed")
        async with self._open(tier, copy_id, entry.settings.location) as copy:
            await copy.write(content, self._part_bytes)

    @asynccontextmanager
    async def read(
        self, tier: str, copy_id: DataId, start: int, stop: int
    ) -> AsyncIterator[AsyncIterator[bytes]]:
        """See TierStorage."""
        async with self._open(tier, copy_id) as copy, copy.read(start, stop) as pieces:
            yield pieces

    async def delete(self, tier: str, copy_id: DataId, *, may_be_partial: bool) -> None:
        """See TierStorage."""
        self._require_ownership(tier)
        with trio.move_on_after(_DELETE_SECONDS):
            async with self._open(tier, copy_id) as copy:
                if may_be_partial:
                    await copy.abort_uploads()
                await copy.delete()
            return
        raise TierUnavailableError(tier, f"no answer within {_DELETE_SECONDS:.0f} seconds")

    async def test(self, tier: str, location: TierLocation) -> None:
        """Makes each kind of request that a tier needs at a location. Raises ConfigError if one fails.

        It also refuses a bucket of this store, and one that would delete the copies, or keep them from being deleted.
        """
        self._core.outbound.require("tiers")
        problem = f"no answer within {_TEST_SECONDS:.0f} seconds"
        try:
            async with move_on_after_waiting(_TEST_SECONDS):
                copy_id = self._core.store.context.draw_data_id()
                async with self._open(tier, copy_id, location) as copy:
                    await _check_settings(copy, location)
                    await copy.write(_TestContent(), self._part_bytes)
                    async with copy.read(1, 9) as pieces:
                        first = await anext(pieces, b"")
                    is_own = await self._holds_copy(location, copy_id)
                    await copy.delete()
                    await copy.abort_uploads()
                if is_own:
                    raise ConfigError(
                        f"the remote {location.remote} leads to this store, where a tier would free no space, and "
                        "clients could delete the only copy of an object: choose a remote on another server"
                    )
                if first and _TEST_DATA[1:9].startswith(first):
                    return
                problem = "the remote does not return the requested range"
        except TierUnavailableError as error:
            problem = error.reason
        except CorruptError:
            problem = "the remote does not return what was written"
        raise ConfigError(f"a test object could not be written, read and deleted: {problem}")

    async def _holds_copy(self, location: TierLocation, copy_id: DataId) -> bool:
        """Returns whether a copy has arrived in this store, through whichever node or proxy."""
        store = self._core.store
        try:
            bucket = await store.get_bucket(location.bucket)
            await store.get(bucket, self._name_key(location, copy_id).encode())
        except NotFoundError:
            return False
        return True

    def _name_key(self, location: TierLocation, copy_id: DataId) -> str:
        return location.prefix + copy_name(self._core.layout.origin, copy_id)

    def _require_ownership(self, tier: str) -> None:
        """Keeps a fork or a copy from changing the tiers of its original, for every caller."""
        if reason := self._core.outbound.explain("tiers"):
            raise TierUnavailableError(tier, reason)

    @asynccontextmanager
    async def _open(
        self, tier: str, copy_id: DataId, location: TierLocation | None = None
    ) -> AsyncIterator[RemoteCopy]:
        try:
            location = location or (await self._registry.find(tier)).settings.location
            client = await self._clients.find(location.remote)
        except (NotFoundError, ConfigError) as error:
            raise TierUnavailableError(tier, str(error)) from error
        key = self._name_key(location, copy_id)
        try:
            yield RemoteCopy(RemoteObject(client, location.bucket, key))
        except RemoteError as error:
            if error.code in {"NoSuchKey", "InvalidRange"}:
                raise CorruptError(
                    f"the copy {location.bucket}/{key} in the tier {tier} is missing or too short"
                ) from error
            raise TierUnavailableError(tier, str(error)) from error


async def _check_settings(copy: RemoteCopy, location: TierLocation) -> None:
    """Raises ConfigError if the remote's bucket has a setting that a tier cannot work with."""
    if await copy.has_object_lock():
        raise ConfigError(
            f"the remote's bucket {location.bucket} has object lock, which can keep the copies of deleted objects from "
            "being removed: choose a bucket without it"
        )
    if rules := find_expiring_rules(await copy.read_lifecycle(), location.prefix):
        raise ConfigError(
            f"the lifecycle rule {rules[0]!r} of the remote's bucket {location.bucket} would delete the only copy of "
            "each object: remove that rule, or choose another bucket or prefix"
        )


@attrs.frozen
class _TestContent:
    """The CopyContent of a test object."""

    size: int = len(_TEST_DATA)
    alignment: int = 1

    @asynccontextmanager
    async def open(self, start: int, stop: int) -> AsyncIterator[AsyncIterable[bytes]]:
        send, receive = trio.open_memory_channel[bytes](1)
        with send:
            send.send_nowait(_TEST_DATA[start:stop])
        with receive:
            yield receive
