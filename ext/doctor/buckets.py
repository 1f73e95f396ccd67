"""Names the buckets that need a decision because of what version 1.2, or a node without MinIO's dialect, has stored."""

from contextlib import suppress

import trio

from cluster.admin.api.diagnosis import CheckResult
from cluster.base.errors import ClusterError, NotFoundError
from cluster.base.supervision import run_for_each
from cluster.objects.model import Bucket, Objects, Version, Versioning, VersionPosition
from ext.minio.dialect.slashes import LEADING_SLASHES, has_slash_keys
from s3.buckets.settings import settings_of

_READ_SECONDS = 10.0
_BUCKETS_AT_ONCE = 8
_PAGE = 1000
_RENAMED = (
    "its versioning is suspended, but an import by version 1.2 or earlier has given ids to its objects, so their data "
    "stays when they are deleted or replaced. If you need no old versions, add a lifecycle rule with "
    "NoncurrentVersionExpiration for the whole bucket"
)
_KEPT = (
    "it has had keys that begin with a slash, so /a and a are different objects in it. If your clients expect that, "
    "run `storectl bucket slashes {0} keep`. Otherwise check who has written these keys, remove them, and run "
    "`storectl bucket slashes {0} drop`"
)
_UNREACHABLE = (
    "it drops leading slashes, but has keys with one, which S3 clients cannot reach. Rename them in the console, or "
    "run `storectl bucket slashes {0} keep`"
)


async def check_buckets(
    objects: Objects, *, has_dialect: bool, has_old_imports: bool
) -> list[CheckResult]:
    """Examines the buckets for at most ten seconds, and says so if that was not enough.

    Args:
        objects: The store.
        has_dialect: The node applies the setting for leading slashes.
        has_old_imports: The store was formed below feature level 4, where imports renamed null versions.
    """
    problems: list[str] = []
    searches: dict[str, VersionPosition] = {}

    async def check_slashes(bucket: Bucket) -> None:
        with suppress(NotFoundError):
            if problem := await _find_slash_problem(objects, bucket):
                problems.append(f"bucket {bucket.name}: {problem.format(bucket.name)}")

    async def search_next_page(bucket: Bucket) -> None:
        with suppress(NotFoundError):
            page = await objects.list_versions(
                bucket, prefix=b"", delimiter=b"", start=searches[bucket.name], limit=_PAGE
            )
            if any(entry.version and _was_renamed(entry.version) for entry in page.entries):
                problems.append(f"bucket {bucket.name}: {_RENAMED}")
            elif page.resume is not None:
                searches[bucket.name] = page.resume
                return
        del searches[bucket.name]

    notes = []
    try:
        with trio.fail_after(_READ_SECONDS):
            buckets = await objects.list_buckets() if has_dialect or has_old_imports else []
            await run_for_each(buckets if has_dialect else [], check_slashes, _BUCKETS_AT_ONCE)
            for bucket in filter(_keeps_old_versions, buckets if has_old_imports else []):
                searches[bucket.name] = VersionPosition(b"")
            # The buckets take turns, so that a large one does not use up the time.
            while left := [bucket for bucket in buckets if bucket.name in searches]:
                await run_for_each(left, search_next_page, _BUCKETS_AT_ONCE)
    except ClusterError:
        problems.append("they cannot be read now, and were not all checked")
    except trio.TooSlowError:
        rest = f"versions of {', '.join(searches)}" if searches else "buckets"
        notes.append(CheckResult("buckets", "ok", f"there was only time to check the first {rest}"))
    return [CheckResult("buckets", "warning", problem) for problem in sorted(problems)] + notes


async def _find_slash_problem(objects: Objects, bucket: Bucket) -> str:
    setting = LEADING_SLASHES.of(bucket)
    if setting is not None and setting.are_kept:
        return _KEPT if setting.is_inferred else ""
    if not await has_slash_keys(objects, bucket):
        return ""
    return _KEPT if setting is None else _UNREACHABLE


def _keeps_old_versions(bucket: Bucket) -> bool:
    """Returns whether versioning is suspended, and no lifecycle rule removes all noncurrent versions."""
    return bucket.versioning is Versioning.SUSPENDED and not any(
        rule.enabled
        and rule.old_days is not None
        and not (rule.old_kept or rule.prefix or rule.tags or rule.above or rule.below)
        for rule in settings_of(bucket).lifecycle
    )


def _was_renamed(version: Version) -> bool:
    """Returns whether an imported object has an id from this store. Its former id is unknown."""
    is_own_id = version.version_id == version.version_ballot.pack()
    return version.is_imported and is_own_id and not version.delete_marker
