"""Lists the versions of a bucket for background scans, in pages that never split a key."""

from collections import deque
from collections.abc import Iterable
from itertools import groupby

from cluster.objects.model import Bucket, Objects, Version, VersionEntry, VersionPosition

_PAGE = 1000


class KeyPages:
    """A cursor over the keys of a bucket that begin with any of `prefixes`. Other keys are not read."""

    def __init__(
        self,
        objects: Objects,
        bucket: Bucket,
        prefixes: Iterable[str] = ("",),
        *,
        skips_corrupt: bool = False,
    ) -> None:
        self._objects = objects
        self._bucket = bucket
        self._skips_corrupt = skips_corrupt
        self._prefixes = deque[bytes]()  # in order, and none begins with another
        for prefix in sorted(prefix.encode() for prefix in prefixes):
            if not self._prefixes or not prefix.startswith(self._prefixes[-1]):
                self._prefixes.append(prefix)
        self._position: VersionPosition | None = None  # within the first prefix
        self._held: list[VersionEntry] = []

    @property
    def has_more(self) -> bool:
        """Whether there is another page."""
        return bool(self._prefixes)

    async def read(self) -> list[tuple[bytes, list[Version]]]:
        """Returns the next keys, possibly none, each with all its versions, newest first. Raises ClusterError."""
        prefix = self._prefixes[0]
        start = VersionPosition(prefix) if self._position is None else self._position
        page = await self._objects.list_versions(
            self._bucket,
            prefix=prefix,
            delimiter=b"",
            start=start,
            limit=_PAGE,
            skips_corrupt=self._skips_corrupt,
        )
        entries = [*self._held, *page.entries]
        self._position = page.resume
        if page.resume is None:
            self._prefixes.popleft()
        # The versions of the last key may continue on the next page.
        last = None if page.resume is None else entries[-1].key
        self._held = [entry for entry in entries if entry.key == last]
        return [
            (key, [entry.version for entry in group if entry.version is not None])
            for key, group in groupby(entries, key=lambda entry: entry.key)
            if key != last
        ]
