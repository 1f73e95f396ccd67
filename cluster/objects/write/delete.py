"""Deletes a version or an object. In a versioned bucket, deleting an object inserts a delete marker."""

from functools import partial

from cluster.base.clock import BALLOT_ZERO
from cluster.base.errors import PreconditionError, QuotaExceededError
from cluster.objects.context import StoreContext
from cluster.objects.model import Bucket, Imported, Versioning
from cluster.objects.spill.aliases import remove_alias
from cluster.objects.spill.registers import (
    change_version,
    locate_version,
    resolve_version,
    start_move,
)
from cluster.objects.write.commit import commit_version, committed_version
from cluster.objects.write.imported import imported_as, insertion_of
from cluster.register.changes import Cause
from cluster.register.mutations import (
    BelowVersionLimit,
    DeleteVersion,
    Precondition,
    Present,
    PutVersion,
    find_version,
    requires_object,
)
from cluster.register.proposer import Committed
from cluster.register.records import Version


async def delete_key(
    context: StoreContext,
    bucket: Bucket,
    key: bytes,
    expect: tuple[Precondition, ...],
    version_id: bytes | None,
    imported: Imported | None,
    cause: Cause,
) -> Version | None:
    """Removes a version, or inserts a delete marker if the bucket is versioned and the request names no version.

    Returns the removed version or the new marker, or None if there was nothing to remove. An empty `version_id` names
    the null version. See Objects.delete for the errors.
    """
    ref = context.key_ref(bucket, key)
    version_id = await resolve_version(context.registers, ref, version_id)
    mutation = DeleteVersion(version_id=version_id or None)
    try:
        if version_id is None and bucket.versioning is not Versioning.UNVERSIONED:
            return await _insert_marker(context, bucket, key, expect, imported, cause)
        announce = context.announce(bucket, key, cause)
        write = partial(
            change_version, context.registers, ref, mutation.version_id, mutation, expect, announce
        )
        done = await context.quotas.commit(bucket, key, mutation, write)
    except PreconditionError as error:
        # "Absent" describes the current version. If the named one exists, the client must not be told that it is
        # missing.
        if error.absent and version_id is not None:
            _, state = await locate_version(context.registers, ref, mutation.version_id)
            if find_version(state, mutation.version_id) is not None:
                raise PreconditionError("the current version is a delete marker") from None
        raise
    if not done.wrote and requires_object(expect):
        raise PreconditionError("the version does not exist", absent=True)
    removed = removed_version(done, mutation.version_id)
    if len(done.state.kept) > len(done.base.kept):
        start_move(context, ref, done)  # its alias stays, because a snapshot shows the version
    elif removed is not None:
        await remove_alias(context.registers, ref, removed)
    return removed


async def _insert_marker(
    context: StoreContext,
    bucket: Bucket,
    key: bytes,
    expect: tuple[Precondition, ...],
    imported: Imported | None,
    cause: Cause,
) -> Version:
    """Inserts a delete marker as the newest version. As in S3, the key need not exist."""
    insertion = insertion_of(imported)
    named = insertion is not None or bucket.names_versions
    marker = Version(
        version_id=None,
        delete_marker=True,
        version_ballot=BALLOT_ZERO,
        op_hlc=0,
        size=0,
        etag="",
        attributes=b"",
        mtime_ms=context.runtime.wall_ms(),
    )
    marker = imported_as(marker, imported)
    ref = context.key_ref(bucket, key)
    mutation = PutVersion(version=marker, named=named, insertion=insertion)
    conditions = (*expect, BelowVersionLimit()) if named else expect
    announce = context.announce(bucket, key, cause)
    write = partial(
        commit_version, context.registers, ref, mutation, expect=conditions, announce=announce
    )
    try:
        done = await context.quotas.commit(bucket, key, mutation, write)
    except QuotaExceededError as exceeded:
        # A live object can be deleted even if the quota is used up. This adds at most one marker per version.
        # The condition `Present` requires such an object, and `known=None` skips the check of the quota.
        write = partial(write, expect=(*conditions, Present()))
        try:
            done = await context.quotas.commit(bucket, key, mutation, write, known=None)
        except PreconditionError:
            if expect:
                raise
            raise exceeded from None
    start_move(context, ref, done)
    return committed_version(done, mutation)


def removed_version(done: Committed, version_id: bytes | None) -> Version | None:
    """Returns the version that a deletion removed, or None if there was none or the previous state is unknown."""
    # If another proposer has applied the deletion, the result has no previous state, and repeats the new one instead.
    has_previous_state = done.wrote and done.base is not done.state
    return find_version(done.base, version_id) if has_previous_state else None
