"""The settings that extensions keep in the record of a bucket.

Such a setting is replicated, cached and deleted with its bucket. It is stored as opaque bytes under a name, so a node
on which the extension is disabled preserves it.
"""

from collections.abc import Callable

import msgspec

from cluster.base.cache import MIB, memoize
from cluster.objects.model import Bucket
from s3.buckets.settings import BucketSettings, decode_settings


class ExtensionSetting[T: msgspec.Struct]:
    """One setting of buckets, which an extension declares as a constant of its module.

    `name` is part of the stored format, and must be unique among all extensions. `kind` is a frozen struct, which is
    stored as MessagePack. Every request to a bucket may read its record, so the extension must limit the size.
    """

    def __init__(self, name: str, kind: type[T]) -> None:
        self._name = name
        decoder = msgspec.msgpack.Decoder(kind)

        @memoize(8 * MIB)
        def decode(stored: bytes) -> T:
            return decoder.decode(stored)

        self._decode = decode

    def of(self, bucket: Bucket) -> T | None:
        """Returns the value for a bucket, or None if it has none. Decoded values are cached."""
        return self.within(decode_settings(bucket.attributes))

    def within(self, settings: BucketSettings) -> T | None:
        """Returns the value in the settings of a bucket, or None if they have none."""
        stored = settings.extensions.get(self._name)
        return None if stored is None else self._decode(stored)

    def set_to(self, value: T | None) -> Callable[[BucketSettings], BucketSettings]:
        """Returns the change for `write_settings` or `change_settings` that stores a value. None removes it."""
        own = {} if value is None else {self._name: msgspec.msgpack.encode(value)}

        def change(settings: BucketSettings) -> BucketSettings:
            others = {
                name: stored for name, stored in settings.extensions.items() if name != self._name
            }
            return msgspec.structs.replace(settings, extensions=others | own)

        return change
