"""Names the buckets that need a decision because of what version 1.2, or a node without MinIO's dialect, has stored."""

from collections.abc import Sequence
from contextlib import suppress

import trio

from cluster.admin.api.diagnosis import CheckResult
from cluster.base.errors import ClusterError, NotFoundError
from cluster.base.supervision import run_for_each
from cluster.objects.model import (
    Bucket,
    BucketSummary,
    Objects,
    Version,
    Versioning,
    VersionPosition,
)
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
    if not (has_dialect or has_old_imports):
        return []
    examination = _Examination(objects)
    notes = []
    try:
        with trio.fail_after(_READ_SECONDS):
            buckets = await objects.list_buckets()
            if has_dialect:
                await run_for_each(buckets, examination.check_slashes, _BUCKETS_AT_ONCE)
            if has_old_imports:
                await examination.search_renamed_versions(buckets)
    except ClusterError:
        examination.problems.append("they cannot be read now, and were not all checked")
    except trio.TooSlowError:
        unfinished = ", ".join(examination.searches)
        rest = f"versions of {unfinished}" if unfinished else "buckets"
        notes.append(CheckResult("buckets", "ok", f"there was only time to check the first {rest}"))
    problems = sorted(examination.problems)
    return [CheckResult("buckets", "warning", problem) for problem in problems] + notes


class _Examination:
    """The results so far, which remain valid if the examination is cancelled. Deleted buckets are skipped."""

    def __init__(self, objects: Objects) -> None:
        self._objects = objects
        self.problems: list[str] = []
        self.searches: dict[str, VersionPosition] = {}  # the unfinished ones, by bucket

    async def check_slashes(self, listed: BucketSummary) -> None:
        with suppress(NotFoundError):
            bucket = await self._objects.get_bucket(listed.name)
            if problem := await _find_slash_problem(self._objects, bucket):
                self.problems.append(f"bucket {bucket.name}: {problem.format(bucket.name)}")

    async def search_renamed_versions(self, buckets: Sequence[BucketSummary]) -> None:
        """Reads one page of each bucket in turn, so that a large one does not use up the time."""
        unfinished = [bucket for bucket in buckets if bucket.versioning is Versioning.SUSPENDED]
        self.searches = {bucket.name: VersionPosition(b"") for bucket in unfinished}
        while unfinished:
            await run_for_each(unfinished, self._search_next_page, _BUCKETS_AT_ONCE)
            unfinished = [bucket for bucket in unfinished if bucket.name in self.searches]

    async def _search_next_page(self, listed: BucketSummary) -> None:
        with suppress(NotFoundError):
            bucket = await self._objects.get_bucket(listed.name)
            resume = await self._search_page(bucket) if _keeps_old_versions(bucket) else None
            if resume is not None:
                self.searches[bucket.name] = resume
                return
        del self.searches[listed.name]

    async def _search_page(self, bucket: Bucket) -> VersionPosition | None:
        """Returns where the search of the bucket goes on, or None if it has ended."""
        page = await self._objects.list_versions(
            bucket, prefix=b"", delimiter=b"", start=self.searches[bucket.name], limit=_PAGE
        )
        if any(entry.version and _was_renamed(entry.version) for entry in page.entries):
            self.problems.append(f"bucket {bucket.name}: {_RENAMED}")
            return None
        return page.resume


async def _find_slash_problem(objects: Objects, bucket: Bucket) -> str:
    setting = LEADING_SLASHES.of(bucket)
    if setting is not None and setting.are_kept:
        return _KEPT if setting.is_inferred else ""
    if not await has_slash_keys(objects, bucket):
        return ""
    return _KEPT if setting is None else _UNREACHABLE


def _keeps_old_versions(bucket: Bucket) -> bool:
    """Returns whether no lifecycle rule removes all noncurrent versions."""
    for rule in settings_of(bucket).lifecycle:
        expires_old_versions = rule.enabled and rule.old_days is not None
        has_exceptions = rule.old_kept or rule.prefix or rule.tags or rule.above or rule.below
        if expires_old_versions and not has_exceptions:
            return False
    return True


def _was_renamed(version: Version) -> bool:
    """Returns whether an imported object has an id from this store. Its former id is unknown."""
    is_own_id = version.version_id == version.version_ballot.pack()
    return version.is_imported and is_own_id and not version.delete_marker
