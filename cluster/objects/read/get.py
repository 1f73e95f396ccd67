"""Finds a version and streams its bytes. No byte is returned before its CRC and stripe digest are verified (I13)."""

import math
from collections import deque
from collections.abc import Awaitable, Callable, Mapping, Sequence
from contextlib import suppress
from functools import partial

import msgspec
import trio

from cluster.base.cohorts import join_cohort
from cluster.base.errors import (
    DeleteMarkerError,
    NotFoundError,
    StaleBucketError,
    SupersededError,
    UnavailableError,
)
from cluster.base.fair_budget import MAX_WAIT_SECONDS
from cluster.base.ids import DataId
from cluster.base.path_sizes import ROW_SHARD_BYTES, SMALL_WORK
from cluster.base.requesters import Requester, current_requester
from cluster.drives.distance import predict_rate
from cluster.drives.drive import Drive
from cluster.erasure.geometry import Geometry
from cluster.metadata.register_client import RegisterRef
from cluster.objects.buffers import BufferPool
from cluster.objects.context import StoreContext
from cluster.objects.model import Bucket, Object, Reader
from cluster.objects.part_index import (
    INDEXED_PART_BYTES,
    MANY_PARTS,
    PartIndex,
    index_part_list,
    index_parts,
)
from cluster.objects.read.chunk_buffer import ChunkBuffer
from cluster.objects.read.chunk_read import ChunkRead
from cluster.objects.read.client_window import ClientWindow
from cluster.objects.read.external import ExternalObject
from cluster.objects.read.fallback import FallbackReader
from cluster.objects.read.piece import Piece, Plain, decode_small
from cluster.objects.read.tiered import ColdObject, open_copy
from cluster.objects.sharing.references import read_shared_parts
from cluster.objects.sharing.referrers import body_ref
from cluster.objects.snapshots.reading import KeyInSnapshot
from cluster.objects.spill.overflow import list_held
from cluster.objects.spill.registers import find_register, resolve_version
from cluster.objects.tier_health import report_loss
from cluster.register.keys import owner_row
from cluster.register.mutations import find_version
from cluster.register.records import BodyId, KeyState, Part, Version

_MAX_READS = 4
# One more run is read ahead for each such part of the round-trip time. It is about the time that a chunk takes to send.
_RUN_SECONDS = 0.005
_MAX_RUNS_AHEAD = 4
# A run that came over a full link is kept until its client has taken nothing for this multiple of the time that the
# run took. The client shares that link, and reading the run again would fill it further.
_KEEP_FACTOR = 4


async def find_object(
    context: StoreContext,
    bucket: Bucket,
    key: bytes,
    version_id: bytes | None,
    *,
    for_reading: bool = False,
) -> Object:
    """Returns the version `version_id` of a key, or the current one if that is None. See Objects.get for the errors.

    With `for_reading`, the caller is going to open it, so the shards of a small body are requested with the record.
    """
    ref = context.key_ref(bucket, key)
    if bucket.view is not None:
        return await _find_in_snapshot(context, ref, bucket.view.snapshot.generation, version_id)
    if version_id:
        version_id = await resolve_version(context.registers, ref, version_id)
    # Shards that come with the record count against the memory budget only once they are opened.
    with_shards = (
        for_reading and version_id is None and not context.buffers.is_short(current_requester())
    )
    for _ in range(_MAX_READS):
        reading = await context.records.read_object(ref, shards=with_shards)
        ref = ref.validated()
        holder, state = await find_register(context.registers, ref, reading.state, version_id)
        version = choose_version(state, version_id)
        stored = StoredObject(
            context, holder, version, reading.bodies, reading.shards if with_shards else None
        )
        if stored.version.is_cold:
            return stored.as_cold()
        if version.external is not None:
            return ExternalObject(
                context.imports.data, bucket.name, key, version, stored.find_moved
            )
        try:
            await stored.fetch_inline()
        except SupersededError:
            continue  # it was overwritten between the read of its record and that of its data
        return stored
    raise UnavailableError("the object changes faster than it can be read")


async def _find_in_snapshot(
    context: StoreContext, ref: RegisterRef, generation: int, version_id: bytes | None
) -> Object:
    state = (await context.registers.read(ref)).state
    shown = await KeyInSnapshot(context.registers, ref, state, generation).find(version_id)
    if shown is None:
        raise NotFoundError("key" if version_id is None else "version")
    _require_object(shown.version, is_named=version_id is not None)
    stored = StoredObject(context, shown.ref, shown.version, {})
    if shown.version.is_cold:  # an empty one, which the check for tiers cannot count
        return stored.as_cold()
    await stored.fetch_inline()
    return stored


def choose_version(state: KeyState, version_id: bytes | None) -> Version:
    """Returns the version `version_id`, or the current version if that is None.

    Raises NotFoundError("key"), NotFoundError("version") or DeleteMarkerError.
    """
    version = state.head if version_id is None else find_version(state, version_id or None)
    if version is None:
        raise NotFoundError("key" if version_id is None else "version")
    _require_object(version, is_named=version_id is not None)
    return version


def _require_object(version: Version, *, is_named: bool) -> None:
    if version.delete_marker:
        raise DeleteMarkerError(version.version_id, version.mtime_ms, asked=is_named)


class StoredObject:
    """One version of a key. Implements model.Object, unless the version is cold or external."""

    def __init__(
        self,
        context: StoreContext,
        ref: RegisterRef,
        version: Version,
        bodies: Mapping[BodyId, bytes],
        shards: Mapping[int, bytes] | None = None,
    ) -> None:
        """Wraps a version from the register `ref`. `bodies` and `shards` were read along with it (see Reading)."""
        self._context = context
        self._ref = ref
        self.version = version
        self._bodies = bodies
        self._shards = shards
        self._index: PartIndex[Part] | None = None

    def as_cold(self) -> ColdObject:
        """Returns the object through which a cold version is read."""
        on_loss = partial(report_loss, self._context, self._ref, self.version.version_id)
        return ColdObject(self._context, self.version, self._body, self._require_current, on_loss)

    async def find_moved(self) -> Object | None:
        """Looks an external version up again, and returns it if its data has moved. Raises SupersededError."""
        current = await self._require_current()
        if current.external is not None:
            return None
        moved = StoredObject(self._context, self._ref, current, {})
        return moved.as_cold() if current.is_cold else moved

    async def fetch_inline(self) -> None:
        """Fetches the bytes of an inline object now, because an overwrite removes them without a grace period.

        Raises SupersededError if that has already happened.
        """
        body = self.version.body
        # A body with a `count` is a list of parts, and no data.
        if body is not None and not body.count and body.id not in self._bodies:
            self._bodies = {body.id: await self._body()}

    async def parts(self) -> PartIndex[Part]:
        """See Object. A part list never changes, so a long one is indexed once for all requests."""
        body = self.version.body
        cache = self._context.part_indexes
        if body is None or not body.count:
            return index_parts(self.version.parts)
        if self._index is None:
            self._index = cache.get((self._ref.row, body.id))
        if self._index is None:
            self._index = index_part_list(await self._body())
            if body.count > MANY_PARTS:
                size = body.size + body.count * INDEXED_PART_BYTES
                cache.put((self._ref.row, body.id), self._index, size)
        return self._index

    async def open(self, start: int, stop: int) -> Reader:
        """Returns a reader for the bytes [start, stop), whose first bytes are already verified. See Object.

        Inline data and a single small piece are read completely. Anything else is streamed, and the stream continues in
        another place if the shards disappear.
        """
        version = self.version
        assert 0 <= start <= stop <= version.size
        if start == stop:
            return ReadyBytes(b"")
        if version.body is not None and not version.body.count:
            return ReadyBytes(memoryview(await self._body())[start:stop])
        await join_cohort()
        tried: set[DataId] = set()
        try:
            pieces, owners = await self.cut(start, stop)
            tried = {piece.part.data_id for piece in pieces}
            shards = self._shards
            self._shards = None  # their memory is not accounted for, so they serve only one read
            if len(pieces) == 1 and pieces[0].held_bytes <= SMALL_WORK:
                ref = owners.get(pieces[0].part.data_id, self._ref)
                with self._context.wait_meter:
                    loaded = await _load_piece(self._context, ref, pieces[0], shards)
                return ReadyBytes(*loaded.buffers)
            reader: Reader = await open_pieces(self._context, self._ref, pieces, owners, shards)
        except UnavailableError:
            if (other := await self._reopen(tried, stop, start)) is None:
                raise
            reader = other
        return FallbackReader(reader, start, partial(self._reopen, tried, stop))

    async def cut(self, start: int, stop: int) -> tuple[list[Piece], dict[DataId, RegisterRef]]:
        """Returns `cut_parts` for a byte range of the version."""
        ranges = list[tuple[Part, int, int]]()
        parts = await self.parts()
        for index in parts.find_touched(start, stop):
            part = parts[index]
            offset = parts.offsets[index]
            low = max(start - offset, 0)
            high = min(stop - offset, part.size)
            if low < high:
                ranges.append((part, low, high))
        return await cut_parts(self._context, ranges)

    async def _reopen(self, tried: set[DataId], stop: int, start: int) -> Reader | None:
        """Opens the bytes [start, stop) where they are now, which may be a recoded body or a copy on a tier.

        `tried` holds the ids of the bodies and copies that this download has used, and gets the new ones. Returns None
        if there is no other place. Raises SupersededError if the version is gone.
        """
        context = self._context
        current = await self._require_current()
        if not current.is_cold:
            with suppress(UnavailableError):
                refreshed = StoredObject(context, self._ref, current, {})
                pieces, owners = await refreshed.cut(start, stop)
                if pieces and pieces[0].part.data_id not in tried:
                    tried.update(piece.part.data_id for piece in pieces)
                    return await open_pieces(context, self._ref, pieces, owners)
        if current.tiered is None or current.tiered.copy_id in tried:
            return None
        reader = await open_copy(context, current, start, stop, self._require_current)
        tried.add(current.tiered.copy_id)
        return reader

    async def _require_current(self) -> Version:
        """Looks the version up again after a failed read. Raises SupersededError if it no longer exists."""
        try:
            held = await list_held(self._context.registers, self._ref, self.version.version_id)
        except StaleBucketError:
            # The bucket may still exist. The caller finds out when it retries the lookup.
            raise SupersededError("the bucket was fenced while the version was read") from None
        for ref, version in held:
            if version.version_ballot == self.version.version_ballot:
                self._ref = ref
                return version
        raise SupersededError("the version was replaced or deleted while it was read")

    async def _body(self) -> bytes:
        """Returns the bytes that are stored beside the record, which are the inline data or the list of parts.

        If no drive has them, it looks the version up again, for as long as that leads to another register or body.
        Raises SupersededError or UnavailableError.
        """
        body = self.version.body
        tried = None
        while body is not None and (self._ref, body) != tried:
            data = self._bodies.get(body.id)
            if data is None:
                data = await self._context.registers.read_body(self._ref, body)
            if data is not None:
                return data
            # The version may have moved to another register, or have a new part list because it was recoded.
            tried = (self._ref, body)
            current = await self._require_current()
            if current.is_cold != self.version.is_cold:
                raise SupersededError("the version's data moved to or from a tier during the read")
            body = current.body
        raise UnavailableError("no reachable drive has the object's inline data or part list")


async def cut_parts(
    context: StoreContext, ranges: Sequence[tuple[Part, int, int]]
) -> tuple[list[Piece], dict[DataId, RegisterRef]]:
    """Returns the pieces for byte ranges of parts, and the register of each that belongs to a shared body.

    All references are resolved now, because only the shards of a deleted body have a grace period.
    """
    references = [part for part, _, _ in ranges if part.shared is not None]
    shared = await read_shared_parts(context, references) if references else {}
    pieces = [
        cut_piece(context, part if part.shared is None else shared[part.shared], low, high)
        for part, low, high in ranges
    ]
    return pieces, {part.data_id: body_ref(body) for body, part in shared.items()}


def cut_piece(context: StoreContext, part: Part, low: int, high: int) -> Piece:
    """Returns the piece with the bytes [low, high) of a part that has shards. The range must not be empty."""
    shape = Geometry(size=part.size, k=part.k, block=part.block, chunk=context.layout().chunk)
    return Piece(part, shape, shape.stripes_for(low, high), low, high)


async def open_pieces(
    context: StoreContext,
    ref: RegisterRef,
    pieces: list[Piece],
    shared: Mapping[DataId, RegisterRef],
    shards: Mapping[int, bytes] | None = None,
) -> PartsReader:
    """Returns a PartsReader that has verified its first bytes. Raises UnavailableError or CorruptError."""
    reader = PartsReader(context, ref, pieces, shared, shards)
    with context.wait_meter:
        await reader.load_first()
    return reader


class ReadyBytes:
    """A model.Reader over bytes that are already in memory, such as those of an inline object."""

    def __init__(self, *buffers: bytes | memoryview) -> None:
        self._left = [memoryview(buffer) for buffer in buffers if buffer]

    async def next(self) -> Sequence[memoryview] | None:
        """See Reader."""
        given = self._left
        self._left = []
        return given or None

    def give_back(self, unsent: list[memoryview]) -> None:
        """See Reader."""
        self._left = unsent

    async def aclose(self) -> None:
        """See Reader."""
        self._left = []


class PartsReader:
    """A model.Reader over the erasure-coded pieces of a version.

    If memory is available, it reads one run ahead, or several from distant drives. Bytes that the client cannot accept
    yet are kept until another request needs the memory, and are then read again. A slow client is served one stripe at
    a time. Runs are also shorter on a full link, so that every client gets its next bytes soon.

    A run is a sequence of stripes that is read at once. It is split off `_pieces`, is in `_ahead` while it is being
    read, and is `_held` while its bytes go to the client.
    """

    def __init__(
        self,
        context: StoreContext,
        ref: RegisterRef,
        pieces: list[Piece],
        shared: Mapping[DataId, RegisterRef],
        shards: Mapping[int, bytes] | None = None,
    ) -> None:
        """`shared` has the register of each part that belongs to a shared body, rather than to `ref`.

        `shards` have come with the record of a small body. No drive is asked if they suffice and match its digest.
        """
        self._shards = shards
        self._context = context
        self._ref = ref
        self._shared = shared
        self._requester = current_requester()
        self._pieces = pieces[::-1]  # a stack of what is left to read, with the next piece last
        self._held: _Run | None = None  # its buffers are with the caller, or in `_unsent`
        self._ahead: deque[_Run] = deque()  # being read, in order
        self._given: list[memoryview] = []  # the buffers that the caller has
        self._unsent: list[memoryview] = []
        self._window = ClientWindow(
            pieces[0].shape.stripes_per_chunk, context.settings.client_seconds
        )
        self._offered_from = 0.0  # time from which other requests may take the memory
        self._keep_seconds = 0.0  # how long a client that has taken bytes keeps the rest
        self._waits_since = math.inf
        self._waited = 0.0  # seconds spent waiting for the client during this run
        # The data id of the current part, and its stripe digests.
        self._digests: tuple[bytes, bytes | None] = (b"", None)

    async def load_first(self) -> None:
        """Reads and verifies the first chunk, or only the first stripe if the client is waiting for memory.

        Raises OverloadedError if it gets none in time.
        """
        if self._context.buffers.is_short(self._requester):
            self._window.start_small()
        try:
            run = await self._reserve_run(MAX_WAIT_SECONDS)
            await run.load()
            await self._hold_next_run()
            self._offer_memory()
        except BaseException:
            await self.aclose()
            raise

    async def next(self) -> Sequence[memoryview] | None:
        """Returns what the caller has given back, or else the next run, or None at the end. See Reader."""
        self._context.buffers.withdraw(self)
        self._waited += max(0.0, trio.current_time() - self._waits_since)
        self._waits_since = math.inf
        if not self._unsent:
            self._release()
            self._update_window()
            if not self._ahead:
                if not self._pieces:
                    return None
                run = await self._reserve_run()
                self._context.nursery.start_soon(run.load)
            with self._context.wait_meter:
                await self._hold_next_run()
        self._given = self._unsent
        self._unsent = []
        self._read_ahead()
        return self._given

    def give_back(self, unsent: list[memoryview]) -> None:
        """Keeps the bytes that the client could not take yet, and lets the pool reclaim their memory. See Reader."""
        self._unsent = unsent
        self._waits_since = trio.current_time()
        if not unsent:
            self._release()
        if self._held is not None or self._ahead:
            self._offer_memory()
        self._context.slow_downloads.watch(self, self._waits_since)

    async def aclose(self) -> None:
        """See Reader."""
        self._context.buffers.withdraw(self)
        self._unsent = []
        self._release()
        self._drop_ahead()
        self._pieces = []
        self._context.slow_downloads.forget(self)

    def locate_body(self) -> tuple[DataId, Sequence[Drive]] | None:
        """Returns the body that is read next, or was read last, and its drives. See WatchedDownload."""
        run = self._ahead[0] if self._ahead else self._held
        if self._pieces:
            part = self._pieces[-1].part
        elif run is not None:
            part = run.piece.part
        else:
            return None
        return part.data_id, self._drives_of(part)

    def _release(self) -> None:
        """Frees the run whose bytes were going to the client."""
        self._given.clear()  # the caller must not hold these buffers while it waits for the next ones
        held = self._held
        self._held = None
        if held is not None:
            held.free(self._context.buffers, self._requester)

    def _offer_memory(self) -> None:
        """Allows the pool to call `_free_memory` if another request needs it, once the client has had its time."""
        since = max(self._offered_from, trio.current_time() + self._keep_seconds)
        self._context.buffers.offer(self, self._free_memory, since=since)

    def _free_memory(self) -> None:
        """Frees the memory for another request. Its bytes are read again when the client is ready."""
        self._drop_ahead()
        left = sum(map(len, self._unsent))
        if left:
            assert self._held is not None
            self._pieces.append(self._held.piece.last(left))
            self._unsent = []
            self._release()

    def _drop_ahead(self) -> None:
        """Cancels the runs that were read ahead, and puts their pieces back, to be read again."""
        while self._ahead:
            run = self._ahead.pop()
            run.scope.cancel()
            self._pieces.append(run.piece)
            run.free(self._context.buffers, self._requester)

    def _update_window(self) -> None:
        """Fits the length of later runs to the time that the client has needed for the last one."""
        if self._waited:
            self._window.update(self._window.stripes, self._waited)
            self._waited = 0.0

    async def _reserve_run(self, seconds: float = math.inf) -> _Run:
        """Reserves memory for the next run. Raises OverloadedError after `seconds`."""
        piece, rest = self._split_next()
        await self._context.buffers.reserve(self._requester, piece.held_bytes, seconds=seconds)
        return self._add_run(piece, rest)

    def _split_next(self) -> tuple[Piece, Piece | None]:
        """Splits off as many stripes as both the client and the network transfer in `client_seconds`."""
        piece = self._pieces[-1]
        stripes = self._predict_rate(piece.part) * self._window.seconds / piece.part.block
        return piece.split(max(1, int(min(self._window.stripes, stripes))))

    def _predict_rate(self, part: Part) -> float:
        """Returns the bytes per second at which each shard is expected, or infinity if the network is no limit."""
        return predict_rate(self._drives_of(part), part.k)

    def _drives_of(self, part: Part) -> Sequence[Drive]:
        row = self._shared.get(part.data_id, self._ref).row
        return self._context.drives_for(row)[: part.k + part.m]

    def _add_run(self, piece: Piece, rest: Piece | None) -> _Run:
        """Replaces the next piece by its `rest`, and returns a run for `piece`, whose memory must be reserved."""
        self._pieces.pop()
        if rest is not None:
            self._pieces.append(rest)
        self._ahead.append(_Run(piece, self._load))
        return self._ahead[-1]

    async def _hold_next_run(self) -> None:
        """Waits for the next run, and holds it."""
        self._unsent = await self._ahead[0].result()
        run = self._ahead.popleft()
        self._held = run
        # A single stripe is cheap to read again, so it is offered at once. Longer runs are read only for clients that
        # have kept up so far, which get the same time for this run.
        self._offered_from = trio.current_time()
        if len(run.piece.run) > 1:
            self._offered_from += self._window.seconds
        is_link_full = self._predict_rate(run.piece.part) < math.inf
        self._keep_seconds = _KEEP_FACTOR * run.seconds if is_link_full else 0.0

    def _read_ahead(self) -> None:
        """Starts to read further runs, as far as they are useful and their memory is free without a wait."""
        while self._pieces and self._wants_more(self._pieces[-1].part):
            piece, rest = self._split_next()
            if not self._context.buffers.try_reserve(self._requester, piece.held_bytes):
                break
            self._context.nursery.start_soon(self._add_run(piece, rest).load)
        if self._ahead:
            self._offer_memory()

    def _wants_more(self, part: Part) -> bool:
        """Returns whether to read another run ahead, so that the stream does not wait for round trips."""
        runs = len(self._ahead)
        context = self._context
        has_memory = context.buffers.used <= context.settings.buffer_budget // 2
        shard_bytes_per_chunk = self._window.most * part.block
        is_link_slow = self._predict_rate(part) * self._window.seconds < shard_bytes_per_chunk
        if is_link_slow:
            return has_memory and not runs  # more would only take the link from other readers
        if not self._window.is_full:
            return False  # the client is slower than the drives
        if not runs:
            return True
        if runs >= _MAX_RUNS_AHEAD or not has_memory:
            return False
        # A run has to wait for the farthest of the k nearest drives.
        round_trip = sorted(drive.cost for drive in self._drives_of(part))[: part.k][-1]
        return round_trip > runs * _RUN_SECONDS

    async def _load(self, piece: Piece) -> _Loaded:
        """Reads a piece. The stripe digests of its part are remembered, so that they are read only once."""
        shards = self._shards
        self._shards = None
        data_id = piece.part.data_id
        last_data_id, last_digests = self._digests
        known = last_digests if last_data_id == data_id else None
        ref = self._shared.get(data_id, self._ref)
        loaded = await _load_piece(self._context, ref, piece, shards, known)
        self._digests = (data_id, loaded.digests)
        return loaded


async def _load_piece(
    context: StoreContext,
    ref: RegisterRef,
    piece: Piece,
    shards: Mapping[int, bytes] | None,
    digests: bytes | None = None,
) -> _Loaded:
    """Reads and verifies a piece of at most a chunk. The caller must have reserved its memory, unless it is small.

    `shards` came with the record, and save the read if they suffice. `digests` are those of the part's stripes, if an
    earlier piece has fetched them.
    """
    if shards and (plain := decode_small(piece, shards)) is not None:
        return _Loaded(_requested_bytes(piece, plain))
    k = piece.part.k
    size = piece.held_bytes
    lengths = piece.shape.block_lengths(piece.run.start, piece.run.stop)
    if size > SMALL_WORK:
        memory = ChunkBuffer(context.buffers.take_buffer(size), k, lengths)
    elif piece.part.size > k * ROW_SHARD_BYTES:
        memory = ChunkBuffer(memoryview(bytearray(k * sum(lengths))), k, lengths)
    else:
        memory = ChunkBuffer()  # rows of the index bring their own memory
    plain, digests = await ChunkRead(context, owner_row(ref.row), piece).run(digests, memory)
    pooled = memory.reusable if size > SMALL_WORK else None
    return _Loaded(_requested_bytes(piece, plain), pooled, digests)


def _requested_bytes(piece: Piece, stripes: Plain) -> list[memoryview]:
    """Returns the blocks of a piece without the bytes before and after its requested range."""
    buffers: list[memoryview] = []
    offset = piece.run.start * piece.shape.stripe_bytes
    for blocks in stripes:
        for block in blocks:
            low = max(piece.low - offset, 0)
            high = min(piece.high - offset, len(block))
            if low < high:
                buffers.append(block[low:high])
            offset += len(block)
    return buffers


class _Loaded(msgspec.Struct, frozen=True):
    """The requested bytes of a piece, the pooled buffer that holds them, and the stripe digests of its part."""

    buffers: list[memoryview]
    pooled: memoryview | None = None
    digests: bytes | None = None


class _Run:
    """A run of stripes that is being read, or has been read, into reserved memory."""

    def __init__(self, piece: Piece, load: Callable[[Piece], Awaitable[_Loaded]]) -> None:
        self.piece = piece
        self.scope = trio.CancelScope()
        self.seconds = 0.0  # that `load` took
        self._load = load
        self._done = trio.Event()
        self._loaded = _Loaded([])
        self._error: Exception | None = None

    async def load(self) -> None:
        """Reads the stripes. Errors are saved for `result`, because this may run in the server's nursery."""
        begun = trio.current_time()
        with self.scope:
            try:
                self._loaded = await self._load(self.piece)
            except Exception as error:  # noqa: BLE001 - the caller of `result` must get every error
                self._error = error
            self.seconds = trio.current_time() - begun
            self._done.set()

    async def result(self) -> list[memoryview]:
        """Waits for the buffers, which remain valid until `free`. Raises the error of `load`, if any."""
        if not self._done.is_set():
            await self._done.wait()
        if self._error is not None:
            raise self._error
        loaded = self._loaded
        self._loaded = _Loaded([], loaded.pooled)  # unpooled buffers are freed with their last user
        return loaded.buffers

    def free(self, pool: BufferPool, requester: Requester) -> None:
        """Returns the memory to the pool. The buffers must not be used afterwards."""
        pooled = self._loaded.pooled
        self._loaded = _Loaded([])
        pool.unreserve(requester, self.piece.held_bytes)
        if pooled is not None:
            pool.recycle(pooled)
