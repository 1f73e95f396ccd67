"""Finds out whether the source is the bucket that earlier runs have copied, and keeps the record of that."""

from collections.abc import Mapping, Sequence
from functools import partial

from msgspec.structs import replace

from cli.migrate.context import BucketMigration, Migration
from cli.migrate.imported_target import read_import_status
from cli.migrate.plan import plan_key
from cli.migrate.provenance import Provenance, judge_source
from ext.remotes.answers import head
from ext.remotes.listing import KeyListing, list_key
from s3.buckets.provenance import USED
from s3.objects.imports import CREATED_HEADER, PROVENANCE_HEADER, PROVENANCE_QUERY
from s3.remote import RemoteError, RemoteRequest, with_retries


async def identify_source(bucket: BucketMigration) -> bool:
    """Notes what both sides are, and returns whether the run may go on. It writes nothing. Raises RemoteError."""
    run = bucket.run
    birth = await run.source.birth(bucket.name, is_minio=run.is_from_minio)
    bucket.birth = birth
    first = Provenance(birth.created_ms, copied_ms=0)
    headers = await _head_target(bucket.run, bucket.name)
    if headers is None:
        bucket.is_new = True
        bucket.provenance = first
        return True
    bucket.target_headers = headers
    recorded = Provenance.parse(headers.get(PROVENANCE_HEADER, ""))
    bucket.provenance = bucket.stored_provenance = recorded
    if recorded is not None and not (run.accepts_source or run.is_whole_store):
        bucket.use = recorded
    if recorded is not None and 0 < recorded.created_ms == birth.created_ms:
        bucket.is_known = True
        return True
    is_empty = await _is_target_empty(run, bucket.name)
    if recorded is None and is_empty:
        bucket.provenance = first
        return True
    if not run.deletes:
        return True
    known = recorded or Provenance()
    is_same = judge_source(birth, known.created_ms, int(headers.get(CREATED_HEADER, "0")))
    if is_same is None:
        is_same = is_empty or await _shares_a_version(bucket)
    if not (is_same or run.accepts_source):
        return False
    bucket.provenance = Provenance(birth.created_ms, known.settings)
    return True


async def was_copy_deleted(bucket: BucketMigration) -> bool:
    """Returns whether the target has deleted a copy of an identified bucket, unless the source prevails.

    A copy of the same name counts, unless it was provably that of another bucket. Raises RemoteError.
    """
    run = bucket.run
    if bucket.stored_provenance is not None or run.accepts_source or run.is_whole_store:
        return False
    status = await with_retries(partial(read_import_status, run.target, bucket.name))
    deleted = Provenance.parse(status.deleted_copy) if status else None
    if deleted is None:
        return False
    return judge_source(bucket.birth, deleted.created_ms, target_ms=0) is not False


async def list_used_buckets(run: Migration, names: Sequence[str]) -> list[str]:
    """Returns those buckets in which clients have changed objects since the copying, unless the source prevails."""
    used: list[str] = []
    if run.accepts_source:
        return used
    for name in names:
        try:
            headers = await _head_target(run, name) or {}
        except RemoteError as error:
            if error.is_transient:
                raise
            continue  # the migration of the bucket meets the same error
        if (Provenance.parse(headers.get(PROVENANCE_HEADER, "")) or Provenance()).used_ms:
            used.append(name)
    return used


async def _head_target(run: Migration, name: str) -> Mapping[str, str] | None:
    """Returns the headers of HeadBucket, or None if the target does not have the bucket."""
    request = RemoteRequest("HEAD", name)
    try:
        return await with_retries(partial(head, run.target, request, is_storectl=True))
    except RemoteError as error:
        if error.status == 404:
            return None
        if not error.is_transient:
            await _is_target_empty(run, name)  # only the response to a GET has the reason
        raise


async def _is_target_empty(run: Migration, name: str) -> bool:
    return await KeyListing(run.target, name, page_size=2).next() is None


async def _shares_a_version(bucket: BucketMigration) -> bool:
    """It lists the target only near the keys of the source, and normally ends at the first key."""
    run = bucket.run
    originals = await run.source.listing(bucket.name, lambda _: None)
    while (original := await originals.next()) is not None:
        copies = await list_key(run.target, bucket.name, original.key)
        if plan_key(original.versions, copies, is_versioned=True).present:
            return True
    return False


async def save_provenance(bucket: BucketMigration) -> None:
    """Stores `provenance` in the target if it has changed. Raises RemoteError.

    A target or a key that cannot store it is no error, because a run without a record only destroys less.
    """
    run = bucket.run
    if run.is_dry_run or bucket.provenance is None:
        return
    text = bucket.provenance.encode()
    if run.accepts_source and bucket.stored_provenance and bucket.stored_provenance.used_ms:
        bucket.provenance = replace(bucket.provenance, used_ms=0)
        text += f"&{USED}=0"
    elif bucket.provenance == bucket.stored_provenance:
        return
    request = RemoteRequest("PUT", bucket.name, query={PROVENANCE_QUERY: text})
    try:
        await with_retries(partial(run.target.call, request))
    except RemoteError as error:
        if error.is_transient or (run.accepts_source and error.status == 403):
            raise
    bucket.stored_provenance = bucket.provenance
