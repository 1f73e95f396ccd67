"""Finds out whether the source is the bucket that earlier runs have copied, and keeps the record of that."""

from functools import partial

from cli.migrate.context import BucketMigration
from cli.migrate.plan import plan_key
from cli.migrate.provenance import Provenance, judge_source
from ext.remotes.listing import KeyListing, list_key
from s3.objects.imports import CREATED_HEADER, PROVENANCE_HEADER, PROVENANCE_QUERY
from s3.remote import RemoteError, RemoteRequest, with_retries


async def identify_source(bucket: BucketMigration) -> bool:
    """Sets `is_new` and `provenance`, and returns whether the run may go on. It writes nothing. Raises RemoteError."""
    run = bucket.run
    birth = await run.source.birth(bucket.name, is_minio=run.is_from_minio)
    try:
        is_empty = await KeyListing(run.target, bucket.name, page_size=2).next() is None
    except RemoteError as error:
        if error.code != "NoSuchBucket":
            raise
        bucket.is_new = True
        bucket.provenance = Provenance(birth.created_ms)
        return True
    headers, _ = await with_retries(partial(run.target.call, RemoteRequest("HEAD", bucket.name)))
    recorded = Provenance.parse(headers.get(PROVENANCE_HEADER, ""))
    bucket.provenance = bucket.stored_provenance = recorded
    if recorded is None and is_empty:
        bucket.provenance = Provenance(birth.created_ms)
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
    if run.is_dry_run or bucket.provenance in (None, bucket.stored_provenance):
        return
    assert bucket.provenance is not None
    request = RemoteRequest(
        "PUT", bucket.name, query={PROVENANCE_QUERY: bucket.provenance.encode()}
    )
    try:
        await with_retries(partial(run.target.call, request))
    except RemoteError as error:
        if error.is_transient or (run.accepts_source and error.status == 403):
            raise
    bucket.stored_provenance = bucket.provenance
