"""The interface of an external key server, which holds the key that wraps the master key (ADR 68)."""

from typing import Protocol

from cluster.base.errors import SealedError


class KeyServerError(SealedError):
    """The key server is not configured, does not answer, or refuses. The message says which, and has no secret."""


class KeyServer(Protocol):
    """A server that encrypts and decrypts with a key that never leaves it. Each call ends within some seconds."""

    async def wrap(self, key: bytes) -> bytes:
        """Encrypts a master key. Raises KeyServerError."""
        ...

    async def unwrap(self, wrapped: bytes) -> bytes:
        """Decrypts a result of `wrap`, which any node may have obtained. Raises KeyServerError."""
        ...
