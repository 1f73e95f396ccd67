"""Holds this node's credentials, and the TLS contexts and the QUIC engine that are made of them."""

import ssl
from collections.abc import Callable
from typing import Literal

from cluster.transport.quic.engine import Engine
from cluster.transport.quic.engines import has_qh3, load_engine
from cluster.transport.tls.contexts import make_client_context, make_server_context
from cluster.transport.tls.identity import IdentityError, PeerCredentials, PeerName

EngineName = Literal["qh3", "aioquic"]


class Keyring:
    """The node's current credentials. Connections that are up keep those that they were made with."""

    credentials: PeerCredentials
    client_context: ssl.SSLContext
    server_context: ssl.SSLContext

    def __init__(
        self,
        credentials: PeerCredentials,
        wall_ms: Callable[[], int],
        engine: EngineName | None = None,
    ) -> None:
        """`engine` names a QUIC engine. None: the fastest that is installed."""
        self.wall_ms = wall_ms
        self._engine_name = engine
        self._engine: Engine | None = None
        self.replace(credentials)

    def replace(self, credentials: PeerCredentials) -> None:
        """Replaces the credentials for new connections."""
        self.credentials = credentials
        self.client_context = make_client_context(credentials)
        self.server_context = make_server_context(credentials)
        if self._engine is not None:
            self._engine = self._make_engine()

    def engine(self) -> Engine:
        """Returns the QUIC engine. The first call loads it: workers without other nodes save 5 MiB each."""
        if self._engine is None:
            self._engine = self._make_engine()
        return self._engine

    def _make_engine(self) -> Engine:
        self._engine_name = self._engine_name or ("qh3" if has_qh3() else "aioquic")
        return load_engine(self._engine_name)(self.credentials)

    @property
    def name(self) -> PeerName:
        """The name of this node."""
        return self.credentials.name

    def verify(self, certificate_untrusted: bytes | None) -> PeerName:
        """Returns the node that a peer's certificate (DER) names. Raises IdentityError."""
        if certificate_untrusted is None:
            raise IdentityError("the peer has no certificate")
        return self.credentials.verify_peer(certificate_untrusted, self.wall_ms())
