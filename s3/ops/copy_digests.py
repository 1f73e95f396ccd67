"""The ETag and the checksum of a copy whose bytes are stored again."""

import hashlib
import re

from cluster.objects.model import Bucket, Digest, Object, PartOutline, Versioning
from s3.objects.metadata import decode
from s3.protocol.checksums import Algorithm

MD5_ETAG = re.compile(r"[0-9a-f]{32}")


class CopyDigests:
    """The hashers of a copy, which see its bytes as they are read."""

    def __init__(self, algorithm: Algorithm | None, known_md5: str) -> None:
        """`known_md5` is the result of `find_md5`. If it is empty, the MD5 is computed."""
        self._known_md5 = known_md5
        self._md5 = hashlib.md5(usedforsecurity=False)
        self._algorithm = algorithm
        self._checksum = None if algorithm is None else algorithm.new()
        self.digests: list[Digest] = [] if known_md5 else [self._md5]
        if self._checksum is not None:
            self.digests.append(self._checksum)

    @property
    def etag(self) -> str:
        """The MD5 of the bytes, in hexadecimal."""
        return self._known_md5 or self._md5.hexdigest()

    @property
    def checksum(self) -> tuple[Algorithm, bytes] | None:
        """The algorithm and the value of the checksum, if the copy has one."""
        if self._algorithm is None or self._checksum is None:
            return None
        return self._algorithm, self._checksum.digest()


async def find_md5(bucket: Bucket, source: Object, start: int, stop: int) -> str:
    """Returns the MD5 of the bytes start..stop-1 if this store has computed it for a whole part, and otherwise "".

    Reading verifies the bytes against digests that were taken together with that MD5 (I13). Another store's ETag
    need not be an MD5. A rewind and a shared copy keep such an ETag without `is_imported`, so the ETags of a bucket
    that has ever had versions or shared bodies prove nothing.
    """
    if bucket.versioning is not Versioning.UNVERSIONED or bucket.sharing is not None:
        return ""
    version = source.version
    if version.is_imported or decode(version.attributes).encryption.algorithm:
        return ""
    part = await find_whole_part(source, start, stop)
    return part.etag if part is not None and MD5_ETAG.fullmatch(part.etag) else ""


async def find_whole_part(source: Object, start: int, stop: int) -> PartOutline | None:
    """Returns the part that consists of the bytes start..stop-1 of an object, if there is one."""
    parts = await source.parts()
    for index in parts.find_touched(start, stop):
        if (parts.offsets[index], parts.offsets[index + 1]) == (start, stop):
            return parts[index]
    return None
