"""The system documents that outlast the buckets which `storectl migrate` has made, so that it revives none (ADR 43)."""

import attrs
import msgspec

from cluster.layout.levels import FIFTH_LEVEL
from cluster.metadata.document import Document
from cluster.metadata.register_client import RegisterClient

_decoder = msgspec.msgpack.Decoder(str)


@attrs.frozen
class DeletedCopies:
    """For each account and name, the provenance of the last copy that a client has asked to delete.

    The deletion may have failed, so an entry counts only if no bucket of that name has a provenance.
    """

    _registers: RegisterClient

    async def record(self, owner_id: str, bucket: str, provenance: str) -> None:
        """Stores an entry, unless the feature level is too low. Raises the errors of Document.update."""
        if self._registers.layout().feature_level >= FIFTH_LEVEL:
            await self._document(owner_id, bucket).update(lambda _: provenance)

    async def find(self, owner_id: str, bucket: str) -> str:
        """Returns the provenance, or "" if there is no entry. Raises the errors of Document.read."""
        return await self._document(owner_id, bucket).read()

    def _document(self, owner_id: str, bucket: str) -> Document[str]:
        name = f"deleted-copy/{owner_id}/{bucket}"
        return Document(self._registers, name.encode(), _decoder, "")
