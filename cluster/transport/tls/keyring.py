"""Holds this node's current credentials and the TLS contexts built from them."""

import ssl
from collections.abc import Callable

from cluster.transport.base import PeerDirectory
from cluster.transport.tls.contexts import make_client_context, make_server_context
from cluster.transport.tls.identity import (
    IdentityError,
    PeerCredentials,
    PeerName,
    ValidityError,
    fingerprint,
    key_fingerprint,
    to_pem,
)


class Keyring:
    """The node's current credentials. Replacing them does not affect established connections."""

    credentials: PeerCredentials
    client_context: ssl.SSLContext
    server_context: ssl.SSLContext

    def __init__(
        self, credentials: PeerCredentials, wall_ms: Callable[[], int], peers: PeerDirectory
    ) -> None:
        self.wall_ms = wall_ms
        self._peers = peers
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
        """Verifies a peer's certificate (DER) and pinned key, and returns the node's name. Raises IdentityError.

        The signature alone is not enough, because a removed node still has the CA's key and can sign any name.
        """
        if certificate_untrusted is None:
            raise IdentityError("the peer has no certificate")
        try:
            name = self.credentials.verify_peer(certificate_untrusted, self.wall_ms())
        except ValidityError as error:  # report a wrong date only to a genuine member
            self._check_key(error.name, certificate_untrusted)
            raise
        self._check_key(name, certificate_untrusted)
        return name

    def _check_key(self, name: PeerName, certificate: bytes) -> None:
        """Raises IdentityError unless a certificate (DER) has the key that the layout pins for its node.

        If no key is pinned under the certificate's authority, any key is accepted, but only from the newest authority.
        """
        trusted = self.credentials.authorities
        issuer = self.credentials.find_issuer(certificate) if len(trusted) > 1 else trusted[0]
        pinned = self._peers.pinned_key(name.node, fingerprint(issuer))
        if not pinned and issuer != trusted[-1]:
            # The node has moved on to the newer CA, and former members can sign with this one.
            raise IdentityError(f"the certificate of node {name.node} is from the old authority")
        if pinned and key_fingerprint(to_pem(certificate)) != pinned:
            raise IdentityError(
                f"the certificate of node {name.node} does not have the key that the layout pins"
            )
