"""Reads one chunk of a body from any k of its n shards, and verifies each block's CRC and each stripe's digest.

A shard in the local page cache is read at once, and any other by a task. Near data shards are read first, or local
shards if the network is the limit, and slow drives last. A late read is hedged if the budget allows it, and a stalled
one regardless of the budget. A read that only waits for its share of a full link is neither (ADR 32).
"""

import math
from collections.abc import Awaitable, Callable, Collection, Sequence
from functools import partial
from itertools import islice

import trio
from msgspec.structs import replace

from cluster.base.errors import ClusterError, CorruptError, UnavailableError
from cluster.base.ids import RowKey
from cluster.base.path_sizes import MEDIUM_WORK, SMALL_WORK
from cluster.base.request_waits import note_wait
from cluster.drives.distance import (
    order_by_arrival,
    order_by_distance,
    predict_rate,
    prefer_data_shards,
)
from cluster.drives.drive import (
    ANSWERING,
    SHARD_MISSING,
    DriveError,
    ShardCorruptError,
    ShardMissingError,
)
from cluster.drives.slow_drives import DriveAccess
from cluster.erasure.shard_format import (
    block_crcs,
    digest_root,
)
from cluster.layout.position_set import PositionSet
from cluster.objects.context import StoreContext
from cluster.objects.read.chunk_buffer import ChunkBuffer
from cluster.objects.read.piece import Piece, Plain, assemble, digest_plaintext
from cluster.objects.read.shard_search import find_deviating, list_choices, search_in_threads

# A read tries so many choices of shards, which suffices for two wrong blocks in a stripe. Repair tries all.
_MOST_CHOICES = 500
# A shard that is on its way is replaced if another would arrive this many times sooner.
_FAR_SLOWER = 8
_MISMATCH = "the shards do not match the checksum of their object"


class ChunkRead:
    """One read of a piece of at most a chunk. It reads further shards if one is missing, corrupt or slow."""

    def __init__(
        self, context: StoreContext, owner: RowKey, piece: Piece, lost: Collection[int] = ()
    ) -> None:
        """Prepares the read. The positions in `lost` probably have no shard, and are tried last.

        Raises UnavailableError if the code has become so narrow that the part cannot be decoded any more.
        """
        part = piece.part
        self._context = context
        self._piece = piece
        self._lost = lost
        partition = context.partition_for(owner)
        self._drives = context.drives_of(partition)[: part.k + part.m]
        if len(self._drives) < part.k:  # the record was read before the body was recoded
            raise UnavailableError("the object has a former erasure code, whose shards are gone")
        self._positions = context.layout().partition(partition).positions
        self._headers = [piece.shard(owner, position) for position in range(part.k + part.m)]
        self._lengths = piece.shape.block_lengths(piece.run.start, piece.run.stop)
        self._blocks: dict[int, Sequence[memoryview]] = {}  # that have arrived, by position
        self._times = context.read_times
        self._slow = context.registers.slow_drives.find(DriveAccess.SHARD_READ)
        self._buffer = ChunkBuffer()
        order = piece.positions
        self._code_order = order  # the positions of the data shards, and then those of the parity
        nearest = order_by_distance(
            self._drives, [position for position in order if position < len(self._drives)]
        )
        self._unasked_for_digests = self._rank(nearest, lost)
        # For a small piece only the latency counts. A large one is read from the drives that deliver it first if the
        # network is the limit, and otherwise from data shards, which need no decoding.
        if piece.held_bytes > SMALL_WORK and not lost:
            if predict_rate(self._drives, part.k) < math.inf:
                size = sum(self._lengths)
                now = trio.current_time()
                nearest = order_by_arrival(self._drives, nearest, size, now)
            else:
                nearest = prefer_data_shards(self._drives, nearest, order[: part.k])
        self._unasked = self._rank(nearest, lost)  # positions whose blocks have not been requested
        self._reading: set[int] = set()  # positions whose blocks are being read
        self._patience = 0.0  # the most that any of their links has asked for
        self._reading_digests: set[int] = set()
        self._digests: bytes | None = None
        self._missing: list[int] = []  # positions whose drives have yet to be told
        self._absent: set[int] = set()  # positions whose drives have answered that they lack it
        self._corrupt: set[int] = set()
        self._failures: dict[int, str] = {}  # why a position could not be read
        self._changed = trio.Event()
        self._scopes: list[trio.CancelScope] = []

    def _rank(self, nearest: Sequence[int], lost: Collection[int]) -> list[int]:
        """Moves slow positions to the end, and behind them those that probably have no readable shard."""
        part = self._piece.part
        drives = self._drives
        # The files of a drive that is out of service are a last resort, since its disk may be failing.
        lost = [
            *lost,
            *[position for position in nearest if drives[position].state not in ANSWERING],
        ]
        staged = PositionSet(part.staged)
        has_all_shards = staged == PositionSet.first(len(drives))
        if has_all_shards and not lost and not self._slow:
            return list(nearest)

        def rank(position: int) -> tuple[bool, bool]:
            is_doubtful = position in lost or position not in staged
            return is_doubtful, drives[position].drive_id in self._slow

        return sorted(nearest, key=rank)

    async def read_sequentially(self) -> None:
        """Reads the first k shards sequentially, before `run` is called. This is slower, but spawns no tasks."""
        with trio.move_on_after(self._context.settings.stall_seconds):
            for _ in range(self._piece.part.k):
                self._unasked.append(self._unasked.pop(0))  # if it stalls, `run` tries it last
                await self._read(self._unasked[-1], None)
                self._unasked.pop()

    async def read_digests(self) -> bytes:
        """Reads only the part's stripe digests. The piece must not be the whole part. Raises UnavailableError."""
        await self._gather(0)
        assert self._digests is not None
        return self._digests

    async def run(
        self, digests: bytes | None, buffer: ChunkBuffer | None = None
    ) -> tuple[Plain, bytes]:
        """Returns the verified plaintext, and the digests of all stripes of the part.

        Args:
            digests: The part's stripe digests, if they are already known.
            buffer: Memory for k shards. The returned plaintext may refer to it.

        Raises:
            UnavailableError: Fewer than k shards, or no copy of the digests, could be read. Or the shards do not
                match the digests, but some drives or choices of shards were not tried.
            CorruptError: No choice of shards matches the digests.
        """
        self._digests = digests
        self._buffer = buffer or self._buffer
        k = self._piece.part.k
        try:
            await self._gather(k)
        except UnavailableError:
            lacks_only_corrupt = len(self._blocks) < k <= len(self._blocks) + len(self._corrupt)
            if not lacks_only_corrupt or len(self._piece.run) == 1:
                raise
            return await self._run_in_halves()
        chosen = sorted(self._blocks, key=self._code_order.index)[:k]
        # The decoder holds the GIL in a thread, too, and only hashing a chunk costs about as much as a thread hop.
        is_small = sum(self._lengths) * k <= MEDIUM_WORK
        needs_no_decoding = chosen == list(self._code_order[:k])
        if is_small or needs_no_decoding:
            plain = self._assemble(chosen)
        else:
            plain = await self._context.runtime.offload(partial(self._assemble, chosen))
        if plain is None:
            plain = await self._search()
        self._report_missing()
        if plain is None and len(self._piece.run) > 1:
            try:
                return await self._run_in_halves()
            except UnavailableError:
                if self._digests is not None:  # otherwise no copy of them is right either
                    raise
        if plain is None:
            raise self._report_mismatch()
        assert self._digests is not None
        return plain, self._digests

    def _report_missing(self) -> None:
        """Has the missing shards queued for repair. A drive that has no row for one does not know that it lacks it."""
        for position in self._missing:
            self._drives[position].report_bad_shard(self._headers[position], SHARD_MISSING)
        self._missing.clear()

    async def _run_in_halves(self) -> tuple[Plain, bytes]:
        """Reads each half from its own choice of shards, because their bad blocks may be in different stripes."""
        run = self._piece.run
        owner = self._headers[0].owner
        plain: Plain = []
        lost = {*self._lost, *self._failures}
        self._blocks = dict.fromkeys(self._blocks, ())  # their memory is no longer needed
        for half in (run[: len(run) // 2], run[len(run) // 2 :]):
            read = ChunkRead(self._context, owner, replace(self._piece, run=half), lost)
            stripes, self._digests = await read.run(self._digests)
            plain += stripes
        assert self._digests is not None
        return plain, self._digests

    async def _search(self) -> Plain | None:
        """Searches briefly for k shards that match the digests, after a shard had valid CRCs but wrong content."""
        await self._gather(len(self._headers))
        piece = self._piece
        runtime = self._context.runtime
        shards = [
            (position, self._blocks[position])
            for position in self._code_order
            if position in self._blocks
        ]
        # With more than one wrong shard, it is cheaper to search each stripe by itself.
        limit = _MOST_CHOICES if len(piece.run) == 1 else piece.part.k + 1
        choices = islice(list_choices(shards, piece.part.k), limit)
        match = await search_in_threads(runtime, piece, choices, self._digests)
        if match is None:
            return None
        for position in await runtime.offload(partial(find_deviating, piece, shards, match.choice)):
            self._drives[position].report_bad_shard(self._headers[position], "wrong bytes")
        if piece.is_whole:
            self._digests = match.digests
        return match.plain

    def _report_mismatch(self) -> ClusterError:
        """Has all shards queued for repair, since any may be wrong, and returns the error of the read.

        The status then lists the object, and repair searches to the end.
        """
        for position in self._blocks.keys() - self._lost:
            self._drives[position].report_bad_shard(self._headers[position], _MISMATCH)
        answered = {*self._blocks, *self._corrupt, *self._absent}
        has_tried_all = math.comb(len(self._blocks), self._piece.part.k) <= _MOST_CHOICES
        if len(answered) == len(self._drives) and has_tried_all:
            return CorruptError("the object is corrupt: its shards do not match its checksums")
        return UnavailableError("some shards of the object are wrong, and are being repaired")

    async def _gather(self, wanted: int) -> None:
        """Reads until it has the blocks of `wanted` positions, and the digests if they are needed, or cannot get more.

        A read that fails is replaced at once. Two timers deal with reads that do not answer. At `hedge_at`, one extra
        read starts if the budget for hedging allows it. At `stalled_at`, which recurs, one starts in any case.

        Raises UnavailableError if it gets fewer than min(wanted, k) shards, or lacks the digests.
        """
        settings = self._context.settings
        needed = min(wanted, self._piece.part.k)
        stall_seconds = max(
            settings.stall_seconds, min(self._times.slow_seconds, settings.stage_seconds)
        )
        begun = trio.current_time()
        progress_at = begun
        hedge_at = begun + self._times.delay
        stalled_at = begun + stall_seconds
        try:
            self._start(wanted)
            while len(self._blocks) < wanted or self._lacks_digests:
                awaits_digests = self._lacks_digests and bool(self._reading_digests)
                if not self._reading and not awaits_digests:
                    break  # every position has been tried
                self._changed = trio.Event()
                with trio.move_on_at(min(hedge_at, stalled_at)):
                    await self._changed.wait()
                now = trio.current_time()
                if self._changed.is_set():
                    # A read has ended, with or without success.
                    progress_at = now
                    stalled_at = now + stall_seconds
                elif 0 < wanted - len(self._blocks) <= self._count_on_their_way(begun, now):
                    # The missing shards only wait for a full link, which a further read would fill even more.
                    progress_at = now
                    next_check_at = now + min(now - begun, stall_seconds / 4)
                    hedge_at = max(hedge_at, next_check_at)
                    stalled_at = max(stalled_at, next_check_at)
                elif hedge_at < stalled_at:
                    # The reads are late. This happens only once.
                    hedge_at = math.inf
                    self._hedge()
                else:
                    # The reads have stalled, so another is started regardless of the budget for hedging.
                    stalled_at = now + stall_seconds
                    has_enough = len(self._blocks) >= needed and not self._lacks_digests
                    is_over = has_enough or now > progress_at + settings.stage_seconds
                    if not self._start_more() and is_over:
                        break
                self._start(wanted)
        finally:
            for scope in self._scopes:
                scope.cancel()
            self._unasked += sorted(self._reading)  # a later call may retry them
            self._reading.clear()
            self._reading_digests.clear()
        if len(self._blocks) < needed or self._lacks_digests:
            self._report_missing()  # the status finds unreadable objects in the repair queues
            raise UnavailableError(self._describe_failure(needed))

    def _count_on_their_way(self, begun: float, now: float) -> int:
        """Returns how many of the reads in progress, which began at `begun`, are merely queued on a busy link.

        Such a link has delivered other data lately, and predicts a delay. A read is no longer excused if an unasked
        drive could stand in, and either the patience of the links has run out, or that drive would be far faster.
        """
        waited = now - begun
        stall_seconds = self._context.settings.stall_seconds
        inflows = [self._drives[position].inflow for position in self._reading]
        links = [link for link in inflows if link is not None]
        self._patience = max([self._patience, *(link.patience for link in links)])
        spare_links = [
            self._drives[position].inflow
            for position in self._unasked
            if self._drives[position].state in ANSWERING
        ]
        if spare_links and waited > self._patience:
            return 0
        acceptable_seconds = math.inf
        size = sum(self._lengths)
        if spare_links and waited >= stall_seconds:
            # A local drive has no link, and therefore no delay.
            fastest = min(link.predict_seconds(size) if link else 0 for link in spare_links)
            acceptable_seconds = _FAR_SLOWER * fastest
        heard_since = now - min(waited, stall_seconds)
        return sum(
            link.heard_at > heard_since and 0 < link.predict_seconds() <= acceptable_seconds
            for link in links
        )

    def _describe_failure(self, needed: int) -> str:
        causes = "; ".join(
            f"position {position}: {why}" for position, why in sorted(self._failures.items())
        )
        what = f"{len(self._blocks)} of {needed} needed shards"
        if len(self._blocks) >= needed:
            what = "no copy of its checksums"
        return (
            f"the object is unreadable: {what} can be read [{causes or 'the drives are too slow'}]"
        )

    @property
    def _lacks_digests(self) -> bool:
        """Whether the stripe digests must still be read. A whole part is verified by their root in the record."""
        return self._digests is None and not self._piece.is_whole

    def _start(self, wanted: int) -> None:
        """Starts reads until `wanted` shards have arrived or are being read, and one for the digests if needed."""
        while self._unasked and len(self._blocks) + len(self._reading) < wanted:
            self._start_blocks()
        if self._lacks_digests and not self._reading_digests and self._unasked_for_digests:
            self._start_digests()

    def _start_more(self) -> bool:
        """Starts one more read of each kind that has stalled. Returns False if no position is left to try."""
        started = False
        if self._reading and self._unasked:
            self._start_blocks()
            started = True
        if self._lacks_digests and self._unasked_for_digests:
            self._start_digests()
            started = True
        return started

    def _hedge(self) -> None:
        """Starts a hedged read of each kind that is late if the budget allows it, on another node if possible."""
        if self._reading and self._unasked and self._times.try_hedge():
            self._start_blocks(self._prefer_other_node(self._unasked, self._reading))
        if self._lacks_digests and self._unasked_for_digests and self._times.try_hedge():
            self._start_digests(
                self._prefer_other_node(self._unasked_for_digests, self._reading_digests)
            )

    def _prefer_other_node(self, choices: list[int], asked: set[int]) -> int:
        """Returns the index of the first of `choices` whose node holds none of the `asked` positions, or else 0."""
        positions = self._positions
        nodes = {positions[position].node for position in asked}
        for index, position in enumerate(choices):
            if positions[position].node not in nodes:
                return index
        return 0

    def _start_blocks(self, choice: int = 0) -> None:
        """Reads the blocks of the unasked position with the index `choice`, from the page cache or in a new task."""
        position = self._unasked.pop(choice)
        number = self._code_order.index(position)
        into = self._buffer.take(number) if self._drives[position].state in ANSWERING else None
        if into is not None and self._read_cached(position, into):
            self._blocks[position] = into
            self._buffer.settle(into)
        else:
            self._reading.add(position)
            self._times.note_start()
            self._spawn(self._read, position, into)

    def _read_cached(self, position: int, into: Sequence[memoryview]) -> bool:
        """Reads blocks from the local page cache without waiting. Returns whether all were there, and are intact."""
        header = self._headers[position]
        first = self._piece.run.start
        shard = self._drives[position].find_local(header)
        crcs = None if shard is None else shard.read_cached(first, into)
        return crcs is not None and crcs == block_crcs(header, first, into)

    def _start_digests(self, choice: int = 0) -> None:
        """Reads the digests from the unasked position with the index `choice`, from the page cache or in a new task."""
        position = self._unasked_for_digests.pop(choice)
        shard = self._drives[position].find_local(self._headers[position])
        digests = None if shard is None else shard.read_cached_digests(self._piece.shape.stripes)
        if digests is not None and digest_root(digests) == self._piece.part.digest_root:
            self._digests = digests
        else:
            self._reading_digests.add(position)
            self._spawn(self._read_digests, position)

    def _spawn(self, work: Callable[..., Awaitable[None]], *arguments: object) -> None:
        # The read runs in the server's nursery, because a read that hangs in a worker thread cannot be cancelled, and
        # the request must not wait for it.
        scope = trio.CancelScope()
        self._scopes.append(scope)

        async def run() -> None:
            with scope:
                await work(*arguments)
            self._scopes.remove(scope)

        self._context.nursery.start_soon(run)

    async def _read(self, position: int, into: Sequence[memoryview] | None) -> None:
        """Reads the blocks of one position, into the lane `into` if there is one. Records the result or the failure."""
        drive = self._drives[position]
        begun = trio.current_time()
        try:
            self._blocks[position] = await drive.read_blocks(
                self._headers[position], self._piece.run.start, self._lengths, into
            )
            self._buffer.settle(into)
            now = trio.current_time()
            self._times.note(drive.drive_id, now - begun, now)
            note_wait(drive.drive_id, now - begun)
        except trio.Cancelled:
            now = trio.current_time()
            note_wait(drive.drive_id, now - begun)
            self._times.note_given_up(drive.drive_id, now - begun, now)
            raise
        except ShardMissingError:
            self._buffer.give_back(into)
            self._missing.append(position)
            self._absent.add(position)
            self._failures[position] = "the shard is missing"
        except DriveError as error:  # the drive has already recorded any corruption
            self._failures[position] = str(error)
            if isinstance(error, ShardCorruptError):
                self._corrupt.add(position)
        self._reading.discard(position)
        self._changed.set()

    async def _read_digests(self, position: int) -> None:
        """Reads one position's copy of the stripe digests, and keeps it if it matches their root in the record."""
        header = self._headers[position]
        part = self._piece.part
        try:
            digests = await self._drives[position].read_digests(header, self._piece.shape.stripes)
        except DriveError as error:
            digests = None
            self._failures[position] = str(error)
            if isinstance(error, ShardMissingError):
                self._missing.append(position)
        if digests is not None and digest_root(digests) == part.digest_root:
            self._digests = digests
        elif digests is not None:
            self._drives[position].report_bad_shard(header, "digests differ")
        self._reading_digests.discard(position)
        self._changed.set()

    def _assemble(self, chosen: list[int]) -> Plain | None:
        """Returns the plaintext that the blocks of k positions yield, or None if it does not match the digests."""
        shards = {position: self._blocks[position] for position in chosen}
        plaintext = self._buffer.find_plaintext(
            {self._code_order.index(position): shards[position] for position in chosen}
        )
        if plaintext is None:
            stripes, digests = assemble(self._piece, shards)
        else:
            stripes, digests = digest_plaintext(self._piece, plaintext)
        if not self._piece.is_right(digests, self._digests):
            return None
        if self._piece.is_whole:
            self._digests = digests
        return stripes
