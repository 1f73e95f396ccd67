"""Carries the owners and the ACLs of versions over, with the ids that they name."""

from collections import deque

import attrs

from cli.migrate.context import BucketMigration
from cli.migrate.plan import plan_key
from cli.migrate.store.client import StoreSide
from cluster.admin.api.backup import ImportVersionAccess, ListVersionAccess, VersionAccess
from ext.remotes.listing import list_key

_PRIVATE = VersionAccess()
type _ByVersion = dict[str, VersionAccess]


@attrs.define
class _AccessListing:
    """The keys of a bucket that have a version which is not private, in order."""

    _side: StoreSide
    _bucket: str
    _after: str | None = ""
    _keys: deque[tuple[str, _ByVersion]] = attrs.field(factory=deque)

    async def peek(self) -> list[str]:
        """Returns the next key, or none at the end. Raises RemoteError."""
        while not self._keys and self._after is not None:
            page = await self._side.call(ListVersionAccess(self._bucket, self._after))
            self._keys.extend(page.keys.items())
            self._after = page.after
        return [self._keys[0][0]] if self._keys else []

    def take(self, key: str) -> _ByVersion:
        """Passes the next key and returns its versions, if it is this one."""
        if self._keys and self._keys[0][0] == key:
            return self._keys.popleft()[1]
        return {}


async def copy_access(
    bucket: BucketMigration, source: StoreSide, read_as: str, target: StoreSide
) -> None:
    """Gives each copied version the owner and the ACL of its original in `read_as`. Raises RemoteError."""
    originals = _AccessListing(source, read_as)
    copies = _AccessListing(target, bucket.name)
    while keys := [*await originals.peek(), *await copies.peek()]:
        key = min(keys)
        wanted = originals.take(key)
        actual = copies.take(key)
        if wanted == actual:
            continue
        # A copy may have another id than its original.
        plan = plan_key(
            await list_key(source.server, read_as, key),
            await list_key(target.server, bucket.name, key),
            is_versioned=bucket.is_versioned,
        )
        for original, copy in plan.present:
            access = wanted.get(original.version_id, _PRIVATE)
            if access != actual.get(copy.version_id, _PRIVATE):
                bucket.run.report.counts.setting_changes += 1
                if not bucket.run.is_dry_run:
                    await target.call(
                        ImportVersionAccess(bucket.name, key, copy.version_id, access)
                    )
