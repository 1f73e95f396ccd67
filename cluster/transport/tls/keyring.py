"""Holds this node's current credentials, and the TLS contexts that are made of them."""

import ssl
from collections.abc import Callable

from cluster.transport.tls.contexts import make_client_context, make_server_context
from cluster.transport.tls.identity import IdentityError, PeerCredentials, PeerName


class Keyring:
    """The node's current credentials. Established connections keep those that they were made with."""

    credentials: PeerCredentials
    client_context: ssl.SSLContext
    server_context: ssl.SSLContext

    def __init__(self, credentials: PeerCredentials, wall_ms: Callable[[], int]) -> None:
        self.wall_ms = wall_ms
        self.replace(credentials)

    def replace(self, credentials: PeerCredentials) -> None:
        """Replaces the credentials for new connections."""
        self.credentials = credentials
        self.client_context = make_client_context(credentials)
        self.server_context = make_server_context(credentials)

    @property
    def name(self) -> PeerName:
        """The name of this node."""
        return self.credentials.name

    def verify(self, certificate_untrusted: bytes | None) -> PeerName:
        """Returns the node that a peer's certificate (DER) names. Raises IdentityError."""
        if certificate_untrusted is None:
            raise IdentityError("the peer has no certificate")
        return self.credentials.verify_peer(certificate_untrusted, self.wall_ms())
