"""Lists the versions of a bucket for background scans, in pages that never split a key."""

from itertools import groupby

import attrs

from cluster.objects.model import Bucket, Objects, Version, VersionEntry, VersionPosition

_PAGE = 1000


@attrs.define
class KeyPages:
    """A cursor over the keys of a bucket."""

    _objects: Objects
    _bucket: Bucket
    _position: VersionPosition | None = attrs.field(init=False, default=VersionPosition(b""))
    _held: list[VersionEntry] = attrs.field(init=False, factory=list)

    @property
    def has_more(self) -> bool:
        """Whether there is another page."""
        return self._position is not None

    async def read(self) -> list[tuple[bytes, list[Version]]]:
        """Returns the next keys, possibly none, each with all its versions, newest first. Raises ClusterError."""
        assert self._position is not None
        page = await self._objects.list_versions(
            self._bucket, prefix=b"", delimiter=b"", start=self._position, limit=_PAGE
        )
        entries, self._position = [*self._held, *page.entries], page.resume
        # The versions of the last key may continue on the next page.
        last = entries[-1].key if self.has_more else None
        self._held = [entry for entry in entries if entry.key == last]
        return [
            (key, [entry.version for entry in group if entry.version is not None])
            for key, group in groupby(entries, key=lambda entry: entry.key)
            if key != last
        ]
