"""Recodes the bodies of one register: stores each again with the present code, and makes the record refer to the copy.

The stored bytes are copied as they are, so an encrypted body needs no key. The version keeps its id, ETag, times and
attributes, and no change is announced. A copy replaces its original only if all its shards are durable.
"""

from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from contextlib import aclosing, contextmanager
from functools import partial

import attrs
import trio
from msgspec.structs import replace

from cluster.base.errors import ClusterError, CorruptError, UnavailableError
from cluster.base.ids import DataId, PartitionId, data_id_hlc
from cluster.drives.throttle import Priority, Throttle
from cluster.layout.document import Layout
from cluster.metadata.register_client import RegisterRef
from cluster.objects.context import StoreContext
from cluster.objects.model import BodySummary, PutRequest
from cluster.objects.read.get import StoredObject
from cluster.objects.read.source import ObjectSource, body_source
from cluster.objects.spill.overflow import finish_overflow
from cluster.objects.spill.registers import change_version, finish_move
from cluster.objects.write.moved_shards import require_in_place
from cluster.objects.write.refused import CommitWatch, give_up_body
from cluster.objects.write.sharded_put import store_shards
from cluster.objects.write.target_choice import TargetChoice
from cluster.register.keys import is_part, owner_row
from cluster.register.mutations import ReplacePart, ReplacePartList
from cluster.register.proposer import Committed
from cluster.register.records import BodyId, Part, Version, make_part_list
from cluster.register.remote_bodies import all_positions

_LISTED_AT_ONCE = 16  # parts that are copied for each rewrite of a long part list


class UnreadableBodyError(UnavailableError):
    """A body cannot be recoded, because too few of its shards can be read."""


def is_outdated(layout: Layout, part: Part) -> bool:
    """Returns whether a part has another code than new bodies get. A reference to a shared body has no code."""
    if part.shared is not None:
        return False
    code = layout.code
    return (part.k, part.m) != (code.k, code.m)


def lacks_drives(context: StoreContext, partition: PartitionId) -> bool:
    """Returns whether a drive that would get a shard of a new body in this partition cannot take it."""
    try:
        return bool(TargetChoice(context, partition).first().avoid)
    except ClusterError:
        return True


@attrs.frozen
class BodyRecoder:
    """Recodes versions of the register `ref`, which is that of a key, of its older versions, or of an uploaded part.

    A copy must be committed within `max_put_ms`, like any upload. `on_recoded` is called with each original part that
    was replaced.
    """

    _context: StoreContext
    _ref: RegisterRef
    _throttle: Throttle
    _max_put_ms: int
    _on_recoded: Callable[[Part], None]

    async def recode(self, version: Version) -> bool:
        """Recodes the outdated parts of a version, until the version changes. Returns whether it had any.

        Raises:
            UnreadableBodyError: A part cannot be read.
            StorageFullError: A shard does not fit on its drive.
            ClusterError: A drive is out of service, or the register has no quorum.
        """
        context = self._context
        with _reading():
            parts = tuple(await StoredObject(context, self._ref, version, {}).parts())
        outdated = [part for part in parts if is_outdated(context.layout(), part)]
        # A long part list is stored apart from the record, and each commit rewrites it whole.
        at_once = 1 if version.body is None else _LISTED_AT_ONCE
        for start in range(0, len(outdated), at_once):
            replaced = await self._replace(version, parts, outdated[start : start + at_once])
            if replaced is None:
                break
            version, parts = replaced
        return bool(outdated)

    async def _replace(
        self, version: Version, parts: tuple[Part, ...], originals: Sequence[Part]
    ) -> tuple[Version, tuple[Part, ...]] | None:
        """Copies the `originals` among a version's `parts`, and puts the copies in their place in one commit.

        Returns the version and its parts after that, or None if a client has changed the version meanwhile. Copies that
        have certainly not been committed are handed to garbage collection.
        """
        context = self._context
        first_layout = context.layout()
        watch = CommitWatch()
        copies: dict[DataId, Part] = {}
        try:
            for part in originals:
                copies[part.data_id] = await self._copy(part)
                self._require_whole(copies[part.data_id])
            # The copies are marked as introduced after the version was written, which tells them from uploaded parts.
            context.clock.advance_past(version.version_ballot)
            intro = context.clock.tick()
            copies = {old: replace(copy, intro=intro) for old, copy in copies.items()}
            parts = tuple(copies.get(part.data_id, part) for part in parts)
            mutation, bodies = self._make_mutation(version, parts, copies)
            with watch:
                result = await self._commit(
                    version, mutation, bodies, first_layout, copies.values()
                )
                watch.note(result)
                if not result.wrote:
                    return None
        finally:
            if not watch.may_have_written:
                for copy in copies.values():
                    give_up_body(context, self._ref, copy)
        for part in originals:
            self._on_recoded(part)
        if isinstance(mutation, ReplacePart):
            return version, parts
        for part in originals:
            # When a part list is replaced, the drives collect only the uploaded parts that it has lost. They must be
            # told about a part that was itself a copy, from an earlier change of the code.
            is_earlier_copy = part.intro > version.version_ballot
            if is_earlier_copy:
                give_up_body(context, self._ref, part)
        return replace(version, body=mutation.new), parts

    def _make_mutation(
        self, version: Version, parts: tuple[Part, ...], copies: Mapping[DataId, Part]
    ) -> tuple[ReplacePart | ReplacePartList, Mapping[BodyId, bytes]]:
        """Returns the mutation that makes a version refer to the copies, and the new part list if it needs one.

        `parts` already includes the copies, and `copies` has them by the ids of their originals. The mutation expires
        when the oldest copy is so old that garbage collection may take it for a failed upload.
        """
        until_ms = min(data_id_hlc(copy.data_id) for copy in copies.values()) + self._max_put_ms
        ballot = version.version_ballot
        if version.body is None:
            ((old, copy),) = copies.items()
            return ReplacePart(version_ballot=ballot, old=old, copy=copy, until_ms=until_ms), {}
        new, bodies = make_part_list(parts)
        mutation = ReplacePartList(
            version_ballot=ballot, old=version.body, new=new, until_ms=until_ms
        )
        return mutation, bodies

    async def _commit(
        self,
        version: Version,
        mutation: ReplacePart | ReplacePartList,
        bodies: Mapping[BodyId, bytes],
        first_layout: Layout,
        copies: Collection[Part],
    ) -> Committed:
        """Commits the mutation to the register that holds the version now.

        It fails if a drive with a shard of the `copies` has been replaced since `first_layout`, in which they were
        begun.
        """
        registers = self._context.registers
        ref = self._ref
        owner = owner_row(self._ref.row)
        revise = partial(require_in_place, self._context, owner, first_layout, copies)
        if is_part(ref.row):
            return await registers.commit(ref, mutation, revise=revise)
        key_ref = replace(ref, row=owner)
        if version.ended:  # it has no id of its own, and is recoded where it was found
            await finish_overflow(registers, key_ref)
            await finish_move(registers, key_ref)
            return await registers.commit(ref, mutation, bodies=bodies, revise=revise)
        return await change_version(
            registers, key_ref, version.version_id, mutation, (), bodies=bodies, revise=revise
        )

    async def _copy(self, part: Part) -> Part:
        """Reads a part, stores its bytes as a new body with the present code, and returns the new part."""
        context = self._context
        with _reading():
            stored = await body_source(context, self._ref, part)
        async with aclosing(stored):
            source = _Original(part.size, stored, self._throttle, part.k, context.layout().chunk)
            summary = BodySummary(etag=part.etag, attributes=part.attributes)
            request = PutRequest(source=source, summarize=lambda _: summary, needs_all_drives=True)
            copy, _ = await store_shards(context, self._ref, request, bytearray(), part.number)
        assert copy.size == part.size
        await source.pause()
        return copy

    def _require_whole(self, copy: Part) -> None:
        """Raises UnavailableError if a copy has less redundancy than a new body should have."""
        if is_outdated(self._context.layout(), copy):
            raise UnavailableError("the code has changed again")
        if copy.staged != all_positions(copy):
            raise UnavailableError("a drive has not stored its shard")


@attrs.define
class _Original:
    """A model.Source over a stored body with `k` data shards, which the throttle may delay after each chunk."""

    size_hint: int | None
    _stored: ObjectSource
    _throttle: Throttle
    _k: int
    _chunk: int
    _begun: float = attrs.field(init=False, factory=trio.current_time)
    _read: int = attrs.field(init=False, default=0)  # bytes since the last delay
    _charged: int = attrs.field(init=False, default=0)  # those of them that the throttle knows of

    async def readinto(self, buffer: memoryview) -> int:
        """See Source. It may be cancelled and called again, so it never waits after it has taken bytes.

        Raises UnreadableBodyError.
        """
        if self._read >= self._chunk:
            await self.pause()
        with _reading():
            count = await self._stored.readinto(buffer)
        self._read += count
        return count

    async def pause(self) -> None:
        """Waits as long as the throttle demands for what has been read."""
        # The throttle counts the bytes of one drive. If the wait is cancelled, they are not charged again.
        moved = max(1, self._read - self._charged) / self._k
        self._charged = self._read
        begun = self._begun
        self._begun = trio.current_time()
        await self._throttle.pause(Priority.REPAIR, begun, moved=moved)
        self._begun = trio.current_time()
        self._read = 0
        self._charged = 0


@contextmanager
def _reading() -> Iterator[None]:
    """Turns the errors of reading a body into UnreadableBodyError, which tells them from those of writing its copy."""
    try:
        yield
    except (UnavailableError, CorruptError) as error:
        raise UnreadableBodyError(str(error)) from error
