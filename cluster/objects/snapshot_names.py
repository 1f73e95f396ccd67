"""The names under which snapshots are read as buckets, such as photos-3fa81c2e-7-snapshot.

Such a name has the start of the bucket's name, the start of its id, and the snapshot's generation. So it is a valid
name for every SDK, and is never given to another snapshot.
"""

import re
from typing import NamedTuple

from cluster.objects.model import BucketSummary, Snapshot

SUFFIX = "-snapshot"
_STEM_LENGTH = 34  # leaves space for the other parts within 63 characters
_ID_BYTES = 4
_PATTERN = re.compile(rf"(.+)-([0-9a-f]{{{2 * _ID_BYTES}}})-(0|[1-9][0-9]{{0,9}}){SUFFIX}")


class ReadableName(NamedTuple):
    """The parts of the name of a snapshot."""

    stem: str
    id_start: bytes
    generation: int

    @property
    def may_be_cut(self) -> bool:
        """Whether the name of the bucket may be longer than `stem`."""
        return len(self.stem) >= _STEM_LENGTH - 1


def readable_name(bucket: BucketSummary, snapshot: Snapshot) -> str:
    """Returns the name under which S3 clients read a snapshot."""
    stem = bucket.name[:_STEM_LENGTH].removesuffix(".")  # a dash may not follow a dot
    return f"{stem}-{bucket.bucket_id[:_ID_BYTES].hex()}-{snapshot.generation}{SUFFIX}"


def parse_readable_name(name: str) -> ReadableName | None:
    """Returns the parts of a result of `readable_name`, or None for any other name."""
    match = _PATTERN.fullmatch(name)
    if match is None:
        return None
    return ReadableName(match[1], bytes.fromhex(match[2]), int(match[3]))
