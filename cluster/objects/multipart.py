"""Multipart uploads. Each part has its own register, and one compare-and-set on the key completes the upload."""

from collections.abc import Sequence
from contextlib import suppress
from functools import partial

import trio
from msgspec.structs import replace

from cluster.base.clock import BALLOT_ZERO
from cluster.base.errors import NotFoundError, OverloadedError, UnavailableError
from cluster.base.ids import RowKey, UploadId
from cluster.metadata.register_client import RegisterRef
from cluster.metadata.scan import ScannedRow, Scanner, Span
from cluster.objects.context import StoreContext
from cluster.objects.model import (
    BodySummary,
    Bucket,
    PartChoice,
    PartInfo,
    PutRequest,
    SummarizeParts,
    UploadInfo,
)
from cluster.objects.read.get import cut_parts, open_pieces
from cluster.objects.spill.registers import find_register, start_move
from cluster.objects.write.commit import commit_version, committed_version
from cluster.objects.write.imported import imported_as, insertion_of
from cluster.objects.write.put import put_body
from cluster.objects.write.refused import give_up_if_unreferenced
from cluster.register.changes import Cause
from cluster.register.keys import MAX_PART_NUMBER, object_key, part_row
from cluster.register.mutations import (
    AbortUpload,
    BelowUploadLimit,
    BelowVersionLimit,
    CompleteUpload,
    OpenUpload,
    Precondition,
    UploadOpen,
    find_upload,
)
from cluster.register.records import (
    PARTS_IN_RECORD,
    BodyId,
    KeyState,
    Part,
    Upload,
    Version,
    make_part_list,
)

_BATCH_PARTS = 500  # parts that are processed without yielding to other tasks


async def create_upload(
    context: StoreContext, bucket: Bucket, key: bytes, attributes: bytes
) -> UploadId:
    """Opens an upload. Raises QuotaExceededError, StorageFullError, TooManyUploadsError."""
    runtime = context.runtime
    registers = context.registers
    ref = context.key_ref(bucket, key)
    await context.full_drives.require_record_space(registers.members_for(ref))
    upload_id = UploadId(runtime.rng.randbytes(16))
    upload = Upload(upload_id, BALLOT_ZERO, attributes, runtime.wall_ms())
    mutation = OpenUpload(upload=upload)
    write = partial(registers.commit, ref, mutation, expect=(BelowUploadLimit(),))
    await context.quotas.commit(bucket, key, mutation, write)
    return upload_id


async def get_upload(context: StoreContext, bucket: Bucket, key: bytes, upload: UploadId) -> Upload:
    """Finds an open upload. Raises NotFoundError("upload")."""
    reading = await context.registers.read(context.key_ref(bucket, key))
    open_upload = find_upload(reading.state, upload)
    if open_upload is None:
        raise NotFoundError("upload")
    return open_upload


async def put_part(
    context: StoreContext,
    bucket: Bucket,
    key: bytes,
    upload: UploadId,
    number: int,
    request: PutRequest,
) -> Part:
    """Stores a part of an open upload. Raises NotFoundError("upload"), and the errors of Objects.put.

    The upload is checked before the part's data id is generated, and again after its commit. If it has ended in
    between, the drives are told that the part is probably garbage.
    """

    async def require_open(current: Bucket) -> Bucket:
        await get_upload(context, current, key, upload)
        return current

    bucket = await context.buckets.retry_after_fence(bucket, require_open)
    version = await put_body(context, bucket, key, request, number=number, upload_id=upload)
    (part,) = version.parts
    try:
        await context.buckets.retry_after_fence(bucket, require_open)
    except NotFoundError:
        row = part_row(bucket.bucket_id, upload, number, key)
        give_up_if_unreferenced(context, replace(context.key_ref(bucket, key), row=row), part)
        raise
    return part


async def list_stored_parts(
    context: StoreContext, bucket: Bucket, key: bytes, upload: UploadId, *, after: int, limit: int
) -> tuple[Sequence[PartInfo], bool]:
    """Returns the parts numbered above `after`, and whether more follow."""
    await get_upload(context, bucket, key, upload)
    first = min(after, MAX_PART_NUMBER) + 1
    scanned, cursor = await _scan_parts(context, bucket, key, upload, first, limit + 1)
    infos = [
        PartInfo(part=version.parts[0], mtime_ms=version.mtime_ms)
        for version in (_live(record) for record in scanned)
    ]
    return infos[:limit], len(infos) > limit or cursor is not None


async def complete_upload(
    context: StoreContext,
    bucket: Bucket,
    key: bytes,
    upload: UploadId,
    choices: Sequence[PartChoice],
    summarize: SummarizeParts,
    expect: tuple[Precondition, ...],
    cause: Cause,
) -> Version:
    """Assembles the object from the chosen parts with one compare-and-set. Idempotent.

    The key's register records its most recent completions. Even if the object has since been overwritten or deleted, a
    repeated call therefore changes nothing and returns the original ETag and version ballot.
    """
    ref = context.key_ref(bucket, key)
    state = (await context.registers.read(ref)).state
    opened = find_upload(state, upload)
    if opened is None:
        return await _find_completed(context, ref, state, upload)
    stored = await _stored_parts(context, bucket, key, upload)
    try:
        parts = _choose_parts(stored, choices)
    except NotFoundError:
        # A concurrent completion may have ended the upload, after which its parts disappear.
        again = (await context.registers.read(ref)).state
        if find_upload(again, upload) is None:
            return await _find_completed(context, ref, again, upload)
        raise
    work = partial(summarize, opened, parts)
    summary = work() if len(parts) <= _BATCH_PARTS else await context.runtime.offload(work)
    mutation, bodies = _make_completion(context, bucket, upload, parts, summary)
    if context.layout().n == 1 and opened.mtime_ms <= context.started_ms:
        await _require_readable(context, ref, parts)
    limit = (BelowVersionLimit(),) if mutation.named else ()
    write = partial(
        commit_version,
        context.registers,
        ref,
        mutation,
        expect=(UploadOpen(upload_id=upload), *expect, *limit),
        bodies=bodies,
        announce=context.announce(bucket, key, cause),
    )
    try:
        # The parts count already, so the quotas are checked only for what the version adds to its upload.
        done = await context.quotas.commit(
            bucket, key, mutation, write, known=KeyState(uploads=(opened,))
        )
    except NotFoundError as error:
        if error.kind != "upload":
            raise
        # Another request has completed or aborted the upload since it was read.
        state = (await context.registers.read(ref)).state
        return await _find_completed(context, ref, state, upload)
    start_move(context, ref, done)
    if not done.wrote:  # the key has the imported version already
        with suppress(NotFoundError):
            await abort_upload(context, bucket, key, upload)
    return committed_version(done, mutation)


def _choose_parts(stored: Sequence[Part], choices: Sequence[PartChoice]) -> tuple[Part, ...]:
    """Returns the parts that the client has listed, by number and ETag. Raises NotFoundError("part")."""
    present = {(part.number, part.etag): part for part in stored}
    parts = []
    for choice in choices:
        part = present.get((choice.number, choice.etag))
        if part is None:
            raise NotFoundError("part", str(choice.number))
        parts.append(part)
    return tuple(parts)


async def _require_readable(context: StoreContext, ref: RegisterRef, parts: Sequence[Part]) -> None:
    """Raises NotFoundError("part") if the end of a part cannot be read, so that the client sends it again.

    A store of one drive may have been restored since the upload began, from a copy that lacks the files of parts.
    """
    for part in parts:
        if not part.size:
            continue
        pieces, owners = await cut_parts(context, [(part, part.size - 1, part.size)])
        try:
            await (await open_pieces(context, ref, pieces, owners)).aclose()
        except OverloadedError:
            raise
        except UnavailableError as error:
            raise NotFoundError("part", str(part.number)) from error


def _make_completion(
    context: StoreContext,
    bucket: Bucket,
    upload_id: UploadId,
    parts: tuple[Part, ...],
    summary: BodySummary,
) -> tuple[CompleteUpload, dict[BodyId, bytes]]:
    """Returns the mutation that replaces an upload by a version of these parts, and the bytes to store with it.

    The version holds a few parts itself. A longer list is stored beside the record, like inline data.
    """
    body, bodies = make_part_list(parts) if len(parts) > PARTS_IN_RECORD else (None, {})
    version = Version(
        version_id=None,
        delete_marker=False,
        version_ballot=BALLOT_ZERO,
        op_hlc=0,
        size=sum(part.size for part in parts),
        etag=summary.etag,
        attributes=summary.attributes,
        mtime_ms=context.runtime.wall_ms(),
        body=body,
        parts=() if body is not None else parts,
        upload_id=upload_id,
    )
    version = imported_as(version, summary.imported)
    insertion = insertion_of(summary.imported)
    named = insertion is not None or bucket.names_versions
    mutation = CompleteUpload(
        upload_id=upload_id, version=version, named=named, insertion=insertion
    )
    return mutation, bodies


async def abort_upload(context: StoreContext, bucket: Bucket, key: bytes, upload: UploadId) -> None:
    """Closes an upload, whose parts then become garbage. Raises NotFoundError("upload")."""
    ref = context.key_ref(bucket, key)
    mutation = AbortUpload(upload_id=upload)
    write = partial(context.registers.commit, ref, mutation, expect=(UploadOpen(upload_id=upload),))
    await context.quotas.commit(bucket, key, mutation, write)


async def list_uploads(
    context: StoreContext,
    bucket: Bucket,
    *,
    prefix: bytes,
    start: bytes,
    limit: int,
    skips_corrupt: bool,
    deadline: float,
) -> tuple[Sequence[UploadInfo], bool]:
    """Returns open uploads by key and creation time, and whether more follow."""
    scanned, cursor = await Scanner(context.registers, deadline).scan_uploads(
        bucket.bucket_id,
        bucket.epoch,
        start,
        limit,
        prefix=prefix,
        skips_corrupt=skips_corrupt,
    )
    infos: list[UploadInfo] = []
    for record in scanned:
        key = object_key(record.row)
        if infos and len(infos) >= limit:
            return infos, True
        state = record.state
        assert state is not None
        infos += [UploadInfo(key=key, upload=upload) for upload in state.uploads]
    return infos, cursor is not None


async def _scan_parts(
    context: StoreContext, bucket: Bucket, key: bytes, upload: UploadId, first: int, limit: int
) -> tuple[list[ScannedRow], RowKey | None]:
    """Returns up to `limit` registers of an upload's parts from the number `first` on, and where to continue."""
    ref = context.key_ref(bucket, key)
    span = Span(
        start=part_row(bucket.bucket_id, upload, first),
        stop=part_row(bucket.bucket_id, upload, MAX_PART_NUMBER + 1),
        bucket_epoch=bucket.epoch,
        owner=ref.row,
    )
    return await Scanner(context.registers).scan(span, limit)


async def _stored_parts(
    context: StoreContext, bucket: Bucket, key: bytes, upload: UploadId
) -> Sequence[Part]:
    """Returns all parts of an upload. They are decoded in batches, so that other requests are not held up."""
    scanned, _ = await _scan_parts(context, bucket, key, upload, 1, MAX_PART_NUMBER)
    parts: list[Part] = []
    for start in range(0, len(scanned), _BATCH_PARTS):
        parts += [_live(record).parts[0] for record in scanned[start : start + _BATCH_PARTS]]
        await trio.lowlevel.checkpoint()
    return parts


def _live(record: ScannedRow) -> Version:
    """Returns the version in the register of a part, which a scan for live rows has returned."""
    state = record.state
    assert state is not None
    assert state.live is not None
    return state.live


async def _find_completed(
    context: StoreContext, ref: RegisterRef, state: KeyState, upload_id: UploadId
) -> Version:
    """Returns the result of an earlier completion, given the key's `state`. Raises NotFoundError("upload")."""
    matching = [completion for completion in state.done if completion.upload_id == upload_id]
    if not matching:
        raise NotFoundError("upload")
    done = matching[0]
    _, holder = await find_register(context.registers, ref, state, done.version_id)
    for version in holder.versions:
        if version.upload_id == upload_id:
            return version
    # The object has since been overwritten or deleted. Only its ETag, id and version ballot are still known.
    return Version(
        version_id=done.version_id,
        delete_marker=False,
        version_ballot=done.version_ballot,
        op_hlc=0,
        size=0,
        etag=done.etag,
        attributes=b"",
        mtime_ms=context.runtime.wall_ms(),
        upload_id=upload_id,
    )
