"""Gives keys their records, exactly once (I41).

The record itself shows whether that has happened: one commit stores all versions, and applies only to a register that
was never written. So any process may import any key at any time, without a lock. A deleted key keeps its tombstone for
as long as the layout says that keys are being imported.
"""

from collections.abc import Sequence

import attrs

from cli.minio.volume_import.originals import Originals
from cli.minio.volume_import.records import make_versions
from cli.minio.volume_reader.base import VolumeKey
from cluster.base.supervision import run_for_each
from cluster.healing.settings import healing_ref
from cluster.metadata.register_client import RegisterRef
from cluster.objects.context import StoreContext
from cluster.objects.model import Bucket
from cluster.register.external import ImportVersions, was_written
from cluster.register.records import KeyState

_KEYS_AT_ONCE = 64  # they share the syncs of the index


@attrs.frozen
class BucketImport:
    """Imports keys into a bucket that the import has created.

    The methods raise ClusterError, and StaleBucketError only if the bucket was deleted.
    """

    context: StoreContext
    originals: Originals
    bucket: Bucket

    def locate(self, key: str) -> RegisterRef:
        """Returns the register of a key. An import depends on no setting of the bucket, so it passes fences."""
        ref = self.context.key_ref(self.bucket, key.encode())
        return healing_ref(ref.row)

    async def import_key(self, key: str, volume_key: VolumeKey | None = None) -> KeyState:
        """Returns the authoritative record of a key. `volume_key` is what a walk has read of it.

        Only a key that a client has named may use the reserve of a full drive, as a deletion does.
        """
        context = self.context
        registers = context.registers
        ref = self.locate(key)
        until_ms = context.clock.tick().hlc + registers.op_ttl_ms
        state = (await registers.read(ref)).state
        # A drive that has purged a tombstone has made this read fetch the layout which allowed that.
        if was_written(state) or context.layout().import_stage != "keys":
            return state
        if volume_key is None:
            volume_key = await self.originals.find(self.bucket.name, key)
        else:
            registers.members_for(ref).require_free_space()
        if not volume_key.history:
            return state
        versions = make_versions(volume_key.history, context.clock.tick)
        done = await registers.commit(ref, ImportVersions(versions=versions, until_ms=until_ms))
        return done.state if was_written(done.state) else await self.import_key(key, volume_key)

    async def import_batch(self, batch: Sequence[VolumeKey]) -> dict[str, KeyState]:
        """Imports the keys of a walk that have versions, and returns their records."""
        records = {}

        async def import_and_note(volume_key: VolumeKey) -> None:
            records[volume_key.key] = await self.import_key(volume_key.key, volume_key)

        await run_for_each(
            [volume_key for volume_key in batch if volume_key.history],
            import_and_note,
            _KEYS_AT_ONCE,
        )
        return records
