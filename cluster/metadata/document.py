"""A typed value in a register of the system set, which is updated by compare-and-set."""

from collections.abc import Callable
from contextlib import suppress

import attrs
import msgspec

from cluster.base.errors import ConfigError, PreconditionError, UnavailableError
from cluster.metadata.register_client import RegisterClient
from cluster.register.mutations import DeleteVersion, HeadIs

_MAX_TRIES = 8


@attrs.frozen
class Document[T]:
    """A system document: `header`, followed by MessagePack. Its value is `empty` until it is first written."""

    registers: RegisterClient
    name: bytes
    decoder: msgspec.msgpack.Decoder[T]
    empty: T
    header: bytes = b""

    async def read(self) -> T:
        """Reads the current value from a quorum.

        Raises:
            QuorumError: Too few drives answered.
            ConfigError: The document has a format that this version does not know.
        """
        return (await self._read())[0]

    async def update(self, change: Callable[[T], T]) -> T:
        """Replaces the value with `change(value)`, and returns the new value. An unchanged value is not written.

        `change` is called again after each conflict with another writer, so it must not have side effects.

        Raises:
            OutcomeUnknownError: The new value may or may not have been stored.
            UnavailableError: Nothing was stored, because there is no quorum or all eight attempts had conflicts.
            ConfigError: As for `read`.
        """
        for _ in range(_MAX_TRIES):
            old, unchanged = await self._read()
            new = change(old)
            with suppress(PreconditionError):
                if new != old:
                    data = self.header + msgspec.msgpack.encode(new)
                    await self.registers.write_document(self.name, data, expect=(unchanged,))
                return new
        raise UnavailableError(f"other nodes keep changing {self.name.decode()}: try again")

    async def remove(self) -> None:
        """Removes the document, if it exists. Raises the errors of RegisterClient.commit."""
        await self.registers.commit(self.registers.system_ref(self.name), DeleteVersion())

    async def _read(self) -> tuple[T, HeadIs]:
        """Returns the current value, and the precondition that holds for as long as nobody writes the document."""
        stored = await self.registers.read_document(self.name)
        if stored is None:
            return self.empty, HeadIs(version_ballot=None)
        data, version = stored
        if data.startswith(self.header):
            with suppress(msgspec.DecodeError, UnicodeDecodeError):
                value = self.decoder.decode(data[len(self.header) :])
                return value, HeadIs(version_ballot=version.version_ballot)
        raise ConfigError(
            f"the system document {self.name.decode()} has a format that this version does not know: upgrade this node"
        )
