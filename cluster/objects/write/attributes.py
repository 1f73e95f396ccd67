"""Changes the attributes of a version, such as its tags, but not its data or ETag."""

from collections.abc import Callable
from functools import partial

from msgspec.structs import replace

from cluster.base.errors import NotFoundError, PreconditionError, UnavailableError
from cluster.objects.context import StoreContext
from cluster.objects.model import Bucket, Versioning
from cluster.objects.spill.registers import change_version, locate_version, resolve_version
from cluster.register.changes import Cause
from cluster.register.mutations import AttributesAre, HeadIs, Precondition, SetAttributes
from cluster.register.records import KeyState, Version
from cluster.register.spill import find_by_order

_MAX_TRIES = 8  # retries are needed if other requests change the same version


def choose_by_order(state: KeyState, order: bytes | None) -> Version:
    """Returns the version or delete marker with this order key. Raises NotFoundError("version")."""
    version = find_by_order(state, order or b"")
    if version is None:
        raise NotFoundError("version")
    return version


async def change_attributes(
    context: StoreContext,
    bucket: Bucket,
    key: bytes,
    version_id: bytes | None,
    change: Callable[[Version], bytes],
    cause: Cause,
    choose: Callable[[KeyState, bytes | None], Version],
    *,
    changes_markers: bool = False,
) -> Version:
    """Replaces the attributes of a version by what `change` returns for it, and returns the changed version.

    It reads the version, and writes only if that has not changed since, so `change` may be called several times.
    `choose` picks the version that `version_id`, or an order key, names from a record. A delete marker is returned
    unchanged, unless `changes_markers` is set. See Objects.change_attributes for the errors.
    """
    ref = context.key_ref(bucket, key)
    announce = context.announce(bucket, key, cause)
    version_id = await resolve_version(context.registers, ref, version_id)
    for _ in range(_MAX_TRIES):
        _, state = await locate_version(context.registers, ref, version_id)
        version = choose(state, version_id)
        if version.delete_marker and not changes_markers:
            return version
        attributes = change(version)
        if attributes == version.attributes:
            return version
        unchanged = AttributesAre(
            version_ballot=version.version_ballot, attributes=version.attributes
        )
        # A request that names no version must change the one that is current at the time of its commit.
        is_current = (HeadIs(version_ballot=version.version_ballot),) if version_id is None else ()
        mutation = SetAttributes(version_ballot=version.version_ballot, attributes=attributes)
        expect = (unchanged, *is_current)
        write = partial(
            change_version, context.registers, ref, version.version_id, mutation, expect, announce
        )
        try:
            done = await context.quotas.commit(bucket, key, mutation, write, known=state)
        except PreconditionError:
            continue
        if done.wrote:
            return replace(version, attributes=attributes)
    raise UnavailableError("the object changes faster than its attributes can be written")


async def overwrite_attributes(
    context: StoreContext,
    bucket: Bucket,
    key: bytes,
    version: Version,
    attributes: bytes,
    expect: tuple[Precondition, ...],
    cause: Cause,
) -> int | None:
    """Stands in for a PUT of unchanged data, by giving the current `version` new attributes and the present time.

    Returns that time in milliseconds, or None if nothing was written, and the caller must store the object as usual.
    See Objects.overwrite_attributes.
    """
    ballot = version.version_ballot
    now_ms = context.runtime.wall_ms()
    # A concurrent expiry notices the overwrite only by the attributes, and the change feed only by the time,
    # which must not go back.
    is_noticeable = attributes != version.attributes and now_ms > version.mtime_ms
    if bucket.versioning is not Versioning.UNVERSIONED or not is_noticeable:
        return None
    unchanged = AttributesAre(version_ballot=ballot, attributes=version.attributes)
    expect = (*expect, unchanged, HeadIs(version_ballot=ballot))
    mutation = SetAttributes(version_ballot=ballot, attributes=attributes, mtime_ms=now_ms)
    ref = context.key_ref(bucket, key)
    announce = context.announce(bucket, key, cause)
    write = partial(
        change_version, context.registers, ref, version.version_id, mutation, expect, announce
    )
    try:
        done = await context.quotas.commit(bucket, key, mutation, write)
    except PreconditionError:
        return None
    return now_ms if done.wrote else None
