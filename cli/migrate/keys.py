"""Brings the versions of one key in the target up to date with the source."""

from collections import deque
from collections.abc import Sequence

import attrs
from msgspec.structs import replace

from cli.migrate.acls import report_grants
from cli.migrate.attributes import report_protections
from cli.migrate.context import BucketMigration
from cli.migrate.copying import VersionCopy, digest_of
from cli.migrate.plan import KeyPlan, placed_ids, plan_key, portable_id
from cluster.objects.model import NULL
from ext.remotes.attributes import VersionAttributes, attribute_updates, read_attributes
from ext.remotes.listing import ListedVersion, list_key
from s3.objects.imports import IMPORTED_TIME, IMPORTED_VERSION
from s3.objects.lock import COMPLIANCE, date_text
from s3.protocol.xml import document, element
from s3.remote import RemoteError, RemoteObject, RemoteRequest, with_retries

_OVERTAKEN = (
    "The target has a newer version of this key, which must stay on top. To copy this one, delete the newer "
    "versions from the target, and run the command again."
)
_SURPLUS = (
    "Only the target has this version. It was deleted from the source after an earlier run, or written to the "
    "target. --delete removes such versions."
)
_WRITTEN_HERE = (
    "A client has written this key in the target, so the source does not replace it. If it should, copy it with an S3 "
    "client."
)
_DELETED_HERE = (
    "The target lacks a version that an earlier run has seen, and clients have changed the bucket since. It may have "
    "been deleted on purpose, and is not copied again. --accept-source copies all such versions."
)
_NOT_IN_BACKUP = "The backup does not have this version, which stays."
_TO_DELETE = "The source no longer has this version, so it would be deleted."
_UNDELETABLE = (
    "The source no longer has this version, but the target refuses to delete it. Lift its legal hold or wait for the "
    "end of its retention, or check the policy of the bucket."
)
_UNLISTED = (
    "MinIO serves this key but does not list it, because an object has the name of one of its directories. Its copy "
    "stays, but may be outdated, and other keys in that directory may be missing. Delete all versions of that object "
    "in MinIO, or stop MinIO and migrate from its directories."
)
_OTHER_TAGS = "The copy has other tags, which stay because policies can depend on them. --delete replaces them."
_HELD = "Only the copy has a legal hold. --delete lifts it."
_COMPLIANT = "The copy has a COMPLIANCE retention, which cannot become the GOVERNANCE retention of its original."
_INCOMPLETE = "This key is incomplete, so the target may lack it or serve an older version."
_OUTDATED = "The target serves an older version of this key."
_NEWEST_UNREADABLE = "No version of this key was added, because its newest one cannot be read."
_NEW_ID = (
    "The copy has another version id, because its own would have put it below an older version. --version-ids FILE "
    "lists the old and the new ids."
)
_NO_KMS_KEY = ". Create it with `storectl encryption-key create NAME`, and run the command again."


async def migrate_key(
    bucket: BucketMigration,
    key: str,
    originals: Sequence[ListedVersion],
    copies: Sequence[ListedVersion],
) -> None:
    """Migrates a key, given its versions on both sides, and reports what fails.

    Raises RemoteError if a server cannot be reached, because all other keys would then fail, too.
    """
    run = bucket.run
    is_first = True

    async def attempt() -> None:
        nonlocal originals, copies, is_first
        if not is_first:  # a write whose response was lost must not be repeated
            originals = await run.source.versions(bucket.name, key)
            copies = await list_copies(bucket, key)
        is_first = False
        try:
            await _reconcile(bucket, key, originals, copies)
        except RemoteError as error:
            if error.code == "QuotaExceeded" and run.lift_quotas is not None:
                await run.lift_quotas(bucket.name)
                raise RemoteError(error.server, 503, error.code, "it was not lifted") from error
            if error.status not in {404, 412} or error.code == "NoSuchBucket":
                raise
            raise RemoteError(error.server, 503, error.code, "the key keeps changing") from error

    try:
        await with_retries(attempt)
    except RemoteError as error:
        if error.is_general:
            raise
        advice = _NO_KMS_KEY if error.code == "KMS.NotFoundException" else ""
        bucket.report(f"{_INCOMPLETE} {error}{advice}", key)
    run.report.counts.examined_keys += 1


async def list_copies(bucket: BucketMigration, key: str) -> list[ListedVersion]:
    """Returns the versions that a key has in the target now. Raises RemoteError."""
    if bucket.is_new and bucket.run.is_dry_run:
        return []
    return await list_key(bucket.run.target, bucket.name, key, wants_digests=True)


async def _reconcile(
    bucket: BucketMigration,
    key: str,
    originals: Sequence[ListedVersion],
    copies: Sequence[ListedVersion],
) -> None:
    run = bucket.run
    # MinIO also leaves out a key whose metadata is damaged. The request for it then fails, which keeps the copy.
    may_be_unlisted = run.is_from_minio and not originals
    must_ask = run.deletes and may_be_unlisted
    if must_ask and await run.source.serves_unlisted(bucket.name, key, copies):
        bucket.report(_UNLISTED, key)
        return
    plan = plan_key(originals, copies, is_versioned=bucket.is_versioned)
    if refusal := _find_refusal(bucket, plan, copies):
        bucket.report(refusal, key)
        return
    unreadable: dict[ListedVersion, str] = {}
    if plan.surplus or plan.overtaken:
        unreadable = await _find_unreadable(bucket, key, [*plan.overtaken, *plan.missing])
    # What only the target has may be the copy that the user has made of an unreadable version.
    keeps_surplus = bool(unreadable) or bucket.has_gaps
    refused: set[ListedVersion] = set()
    if run.deletes and plan.surplus and not keeps_surplus:
        copies, refused = await _delete_surplus(bucket, key, copies)
        plan = plan_key(originals, copies, is_versioned=bucket.is_versioned)
    for original, copy in plan.present:
        await _examine(bucket, key, original, copy)
    replaced = await _copy_missing(bucket, key, copies, plan.missing)
    for original in plan.overtaken:
        bucket.report(unreadable.get(original, _OVERTAKEN), key, original)
    if keeps_surplus:
        return
    for copy in plan.surplus:
        if copy in refused:
            bucket.report(_UNDELETABLE, key, copy)
        elif copy is not replaced:
            reason = _NOT_IN_BACKUP if bucket.birth.is_backup else _SURPLUS
            bucket.report(reason, key, copy, is_loss=False)


async def _examine(
    bucket: BucketMigration, key: str, original: ListedVersion, copy: ListedVersion
) -> None:
    """Brings the attributes of a version up to date that an earlier run has copied, and counts it."""
    run = bucket.run
    if not run.is_quick:
        if not (original.is_marker or copy.has_attributes_of(original)):
            await _update(bucket, key, original, copy)
        await report_grants(bucket, key, original)
    await _record(bucket, key, original, copy.version_id)
    run.report.counts.present_versions += 1
    run.report.counts.present_bytes += original.size


def _find_refusal(bucket: BucketMigration, plan: KeyPlan, copies: Sequence[ListedVersion]) -> str:
    """Returns why a key must stay as it is, because the run would destroy or revive something, or else ""."""
    doomed = list(plan.surplus) if bucket.run.deletes else []
    if any(map(_is_null_object, plan.missing)):
        doomed += [copy for copy in copies if _is_null_object(copy)]
    if doomed and bucket.run.no_destruction:
        return bucket.run.no_destruction
    if any(bucket.use.may_have_written(copy.mtime_ms) for copy in doomed):
        return _WRITTEN_HERE
    if any(bucket.use.may_have_deleted(original.mtime_ms) for original in plan.missing):
        return _DELETED_HERE
    return ""


async def _copy_missing(
    bucket: BucketMigration,
    key: str,
    copies: Sequence[ListedVersion],
    missing: Sequence[ListedVersion],
) -> ListedVersion | None:
    """Copies versions in their order. Returns the target's null version if that of the source has replaced it."""
    if len(missing) > 1:  # otherwise an older version would become current
        for newest, refusal in (await _find_unreadable(bucket, key, missing[-1:])).items():
            bucket.report(f"{_NEWEST_UNREADABLE} {refusal}", key, newest)
            return None
    old_null = next((copy for copy in copies if copy.version_id == NULL), None)
    current = copies[-1] if copies else None
    placed = deque(placed_ids(missing, current) if bucket.has_order_keys else ())
    replaced = None
    for original in missing:
        # As without versioning, new data replaces old data, but only --delete carries a deletion over.
        replaces = bucket.is_suspended and _is_null_object(original) and old_null is not None
        if replaces:
            placed.clear()  # this write gets a new order key, which the newer versions must follow
        kept_id = ""
        if placed:
            kept_id = placed.popleft()
        elif bucket.takes_ids and not replaces:
            kept_id = portable_id(original, is_suspended=bucket.is_suspended)
        try:
            await _copy(bucket, key, original, current, kept_id)
        except RemoteError as error:
            # After any other error the newer versions are left out too, so that the next run can keep the order.
            if not (refusal := bucket.run.source.refusal(error)):
                raise
            is_outdated = original is missing[-1] and current is not None
            bucket.report(f"{_OUTDATED} {refusal}" if is_outdated else refusal, key, original)
        else:
            current = original
            await report_grants(bucket, key, original)
            if bucket.has_order_keys and not (replaces or kept_id.startswith(original.version_id)):
                bucket.report(_NEW_ID, key, original, is_loss=False)
            if replaces:
                replaced = old_null
    return replaced


def _is_null_object(original: ListedVersion) -> bool:
    return original.version_id in {NULL, ""} and not original.is_marker


async def _find_unreadable(
    bucket: BucketMigration, key: str, originals: Sequence[ListedVersion]
) -> dict[ListedVersion, str]:
    """Returns the versions that the source refuses to send, each with its refusal."""
    refusals = {}
    for original in originals:
        if original.is_marker:
            continue
        try:
            await bucket.run.source.original(bucket.name, key, original).probe()
        except RemoteError as error:
            if not (refusal := bucket.run.source.refusal(error)):
                raise
            refusals[original] = refusal
    return refusals


async def _copy(
    bucket: BucketMigration,
    key: str,
    original: ListedVersion,
    current: ListedVersion | None,
    kept_id: str = "",
) -> None:
    """Adds a version or a delete marker to the target, whose newest version is believed to be `current`."""
    run = bucket.run
    counts = run.report.counts
    identity = {IMPORTED_VERSION: kept_id} if kept_id else {}
    if run.is_dry_run:
        counts.copied_bytes += original.size
    elif original.is_marker:
        headers = {IMPORTED_TIME: date_text(original.mtime_ms), **identity}
        new_id = await RemoteObject(run.target, bucket.name, key).delete(headers)
        await _record(bucket, key, original, new_id)
    else:
        # A write that replaces the null version would destroy what a client has written since the listing.
        conditions = {}
        if not bucket.is_versioned or (bucket.is_suspended and not kept_id):
            if current is None or current.is_marker:
                conditions["if-none-match"] = "*"
            else:
                conditions["if-match"] = f'"{current.etag}"'
        content = run.source.original(bucket.name, key, original)
        transfer = VersionCopy(bucket, key, original, content, conditions, identity)
        new_id = await transfer.run() or (NULL if bucket.is_suspended else "")
        await _record(bucket, key, original, new_id)
    if original.is_marker:
        counts.copied_markers += 1
    else:
        counts.copied_versions += 1


async def _update(
    bucket: BucketMigration, key: str, original: ListedVersion, copy: ListedVersion
) -> None:
    """Carries over the changes to a version that an earlier run has copied."""
    run = bucket.run
    stored = run.source.original(bucket.name, key, original)
    wanted = await stored.attributes(await stored.head(), has_lock=bucket.has_lock)
    report_protections(bucket, key, original, wanted.headers)
    actual = await read_attributes(run.target, bucket.name, key, copy)
    has_other_metadata = not wanted.metadata.items() <= actual.metadata.items()
    if run.no_destruction and (has_other_metadata or wanted.tags != actual.tags):
        bucket.report(run.no_destruction, key, original)
        return
    if has_other_metadata:
        # It was replaced within the second, by the same data. A new copy also has the tags of its original.
        if not bucket.is_versioned and (run.deletes or wanted.tags == actual.tags):
            await _copy(bucket, key, original, copy)
            return
        bucket.report("The copy has other metadata than its original.", key, original)
    wanted = _without_weakening(bucket, key, original, wanted, actual)
    updates = attribute_updates(bucket.name, key, copy, wanted, actual, run.target.now())
    if updates:
        run.report.counts.updated_versions += 1
    if not run.is_dry_run:
        for update in updates:
            await run.target.call(update)
    if wanted.lock.until_ms < actual.lock.until_ms:
        reason = "The copy is retained for longer than its original. A migration never shortens a retention."
        bucket.report(reason, key, original, is_loss=False)


def _without_weakening(
    bucket: BucketMigration,
    key: str,
    original: ListedVersion,
    wanted: VersionAttributes,
    actual: VersionAttributes,
) -> VersionAttributes:
    """Returns the attributes that a copy may get, and reports where they are not those of its original."""
    run = bucket.run
    lock = wanted.lock
    now = run.target.now()
    is_compliant = actual.lock.mode == COMPLIANCE and actual.lock.is_retained(now)
    if is_compliant and lock.is_retained(now) and lock.mode != COMPLIANCE:
        bucket.report(_COMPLIANT, key, original, is_loss=lock.until_ms > actual.lock.until_ms)
        lock = replace(actual.lock, hold=lock.hold)
    if run.deletes:
        return attrs.evolve(wanted, lock=lock)
    if actual.lock.hold and not lock.hold:
        bucket.report(_HELD, key, original, is_loss=False)
        lock = replace(lock, hold=True)
    if wanted.tags != actual.tags:
        lacks_tags = not wanted.tags.items() <= actual.tags.items()
        bucket.report(_OTHER_TAGS, key, original, is_loss=lacks_tags)
    return attrs.evolve(wanted, tags=actual.tags, lock=lock)


async def _record(bucket: BucketMigration, key: str, original: ListedVersion, new_id: str) -> None:
    """Records the id of a version that the target now has, and compares its data if that was asked for."""
    run = bucket.run
    run.report.add_version_id(bucket.name, key, original, new_id)
    if not run.verifies or original.is_marker:
        return
    stored = run.source.original(bucket.name, key, original)
    read_copy = RemoteRequest("GET", bucket.name, key, {"versionId": new_id or "null"})
    async with run.transfers:
        wanted = await digest_of(stored.open(), "sha256")
        actual = await digest_of(run.target.open(read_copy), "sha256")
    run.report.counts.compared_bytes += original.size
    if wanted != actual:
        bucket.report("The copy has other data than its original.", key, original)


async def _delete_surplus(
    bucket: BucketMigration, key: str, copies: Sequence[ListedVersion]
) -> tuple[list[ListedVersion], set[ListedVersion]]:
    """Deletes the copies that have no original. Returns the others, and those among them that the target protects."""
    run = bucket.run
    # The listing of the bucket may be hours old, or may have been out of order.
    originals = await run.source.versions(bucket.name, key)
    deleted = set()
    refused = set()
    plan = plan_key(originals, copies, is_versioned=bucket.is_versioned)
    is_null_replaced = (
        bucket.is_suspended and not plan.overtaken and any(map(_is_null_object, plan.missing))
    )
    for copy in plan.surplus:
        if is_null_replaced and copy.version_id == NULL:
            continue  # it stays until its successor has arrived
        try:
            if run.is_dry_run:
                bucket.report(_TO_DELETE, key, copy, is_loss=False)
            else:
                await _delete(bucket, key, copy)
        except RemoteError as error:
            if error.code != "AccessDenied":
                raise
            refused.add(copy)  # the newer versions must still be copied
        else:
            deleted.add(copy)
            run.report.counts.deleted_versions += 1
    return [copy for copy in copies if copy not in deleted], refused


async def _delete(bucket: BucketMigration, key: str, copy: ListedVersion) -> None:
    """A backup keeps the version in its earlier runs, and so lifts the locks that its source must have lifted."""
    target = bucket.run.target
    deletion = RemoteRequest("DELETE", bucket.name, key, copy.query)
    try:
        await target.call(deletion)
    except RemoteError as error:
        if error.code != "AccessDenied" or not bucket.run.is_whole_store:
            raise
        release = document("LegalHold", element("Status", "OFF"))
        query = {"legal-hold": "", **copy.query}
        await target.call(RemoteRequest("PUT", bucket.name, key, query, body=release))
        bypass = {"x-amz-bypass-governance-retention": "true"}
        await target.call(attrs.evolve(deletion, headers=bypass))
